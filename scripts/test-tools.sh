#!/usr/bin/env bash
# Installs the optional tools of the checks where this machine allows it, and names those that stay
# missing. With --path it only prints a PATH that has them; with --manual it installs only mdBook.
set -euo pipefail

readonly NEXTEST=0.9.132 DENY=0.19.0 MDBOOK=0.5.2
readonly TOOLS=${XDG_CACHE_HOME:-$HOME/.cache}/quipu/tools
export PATH=$PATH:$TOOLS/nextest-$NEXTEST/bin:$TOOLS/deny-$DENY/bin:$TOOLS/debian/usr/bin
PATH+=:$TOOLS/mdbook-$MDBOOK/bin

have() {
  command -v "$1" >/dev/null
}

# Unpacks a Debian package without installing it, so that it starts no service.
unpack() {
  have apt-get || return 1
  mkdir -p "$TOOLS/debian"
  (
    cd "$TOOLS/debian"
    apt-get download -q "$1" || { apt-get update -q && apt-get download -q "$1"; } || exit 1
    dpkg-deb --extract "$1"_*.deb . && rm "$1"_*.deb
  )
}

# Installs the program $1 in version $3 into the folder $2-$3, unless any version is there.
conda_tool() {
  have "$1" ||
    { have micromamba && micromamba create -q -y -p "$TOOLS/$2-$3" -c conda-forge "$1=$3"; }
}

if [ "${1:-}" = --path ]; then
  echo "$PATH"
  exit
fi

conda_tool mdbook mdbook "$MDBOOK" || echo "mdbook: skipped, it can't be installed"
[ "${1:-}" != --manual ] || exit 0

conda_tool cargo-nextest nextest "$NEXTEST" || echo "nextest: skipped, so cargo test is used"
conda_tool cargo-deny deny "$DENY" || echo "cargo-deny: skipped, it can't be installed"
have shellcheck || unpack shellcheck || echo "shellcheck: skipped, it can't be installed"
have promtool || unpack prometheus || echo "promtool: skipped, so the alert rules are not checked"
have systemd-analyze || echo "systemd-analyze: skipped, so the systemd unit is not checked"
