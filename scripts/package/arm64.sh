#!/usr/bin/env bash
# Builds the packages and the image for arm64 on another Debian machine, and tries the image's
# programs under qemu (make package-arm64).
#
#   arm64.sh [--quick]   builds without optimisation, and without quipu-sql
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
# shellcheck source=scripts/test-environment.sh
source scripts/test-environment.sh

readonly TARGET=aarch64-unknown-linux-gnu TARGET_DIR=${CARGO_TARGET_DIR:-target}
readonly ROCKSDB_CONFIG=$TARGET_DIR/rocksdb-arm64.toml
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc

[ -d "$(rustc --print target-libdir --target $TARGET)" ] || {
  echo "run: rustup target add $TARGET"
  exit 77
}
need g++-aarch64-linux-gnu aarch64-linux-gnu-g++ --version
need qemu-user-static qemu-aarch64-static --version
mkdir -p "$TARGET_DIR"
CXX=aarch64-linux-gnu-g++ bash scripts/build-rocksdb.sh "$ROCKSDB_CONFIG"

build=(cargo build --locked --target "$TARGET" --config "$ROCKSDB_CONFIG" -p quipud -p quipu --bins)
if [ "${1:-}" = --quick ]; then
  programs=$TARGET_DIR/$TARGET/debug
  "${build[@]}" --config profile.dev.debug=false --config 'profile.dev.package."*".opt-level=0'
else
  programs=$TARGET_DIR/$TARGET/dist
  "${build[@]}" --profile dist
  (cd sql && env -u CARGO_TARGET_DIR cargo build --locked --release --target $TARGET)
  cp target/sql/$TARGET/release/quipu-sql "$programs"
fi
bash scripts/package/build.sh "$programs"

root=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$root"' EXIT
tar -xOf "$TARGET_DIR"/package/quipu-*-image-arm64.tar layer.tar | tar -x --no-same-owner -C "$root"
in_image=(qemu-aarch64-static -L "$root")
"${in_image[@]}" "$root/usr/local/bin/quipud" --dev --log-level warn \
  --{listen,api-listen,kafka-listen}=127.0.0.1:0 >"$root/addresses" &
for _ in $(seq 120); do [ -s "$root/addresses" ] || sleep 1; done
quipu=("${in_image[@]}" "$root/usr/local/bin/quipu" --nodes "$(cut -d '"' -f 4 "$root/addresses")")
"${quipu[@]}" topic create numbers --partitions 1
seq 1000 | "${quipu[@]}" append numbers
"${quipu[@]}" read numbers --format '%s\n' | cmp - <(seq 1000)
echo "arm64: the image's node has stored and returned 1000 records"
