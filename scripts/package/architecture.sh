# shellcheck shell=bash disable=SC2034 # the scripts that source it read these
# Finds the architecture of the programs in $PROGRAMS, and the tools for it.

case $(readelf --file-header "$PROGRAMS/quipud") in
  *AArch64*) architecture=arm64 machine=aarch64 ;;
  *X86-64*) architecture=amd64 machine=x86_64 ;;
  *) echo "$PROGRAMS/quipud is for neither amd64 nor arm64" >&2 && exit 1 ;;
esac
strip=strip emulator=()
if [ "$machine" != "$(uname -m)" ]; then
  strip=$machine-linux-gnu-strip emulator=("qemu-$machine-static" -L "/usr/$machine-linux-gnu")
fi
