#!/usr/bin/env bash
# Installs the package on a Debian that has nothing else, uses it, removes it (make test-package).
#
# $1 is the folder of the programs to pack. The Debian comes from the mirror that this machine's apt
# uses. Then `cargo install` from this clone, as from any other repository.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

PROGRAMS=$1
readonly PROGRAMS
TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
readonly TARGET_DIR

scratch=$(mktemp -d)
trap 'rm -rf --one-file-system "$scratch"' EXIT

# Prints what of this machine's apt debootstrap can use: a mirror and a release, or nothing.
mirror() {
  local release
  release=$(. /etc/os-release && echo "${VERSION_CODENAME:-}")
  apt-get indextargets --format '$(REPO_URI) $(RELEASE) $(COMPONENT)' 'Created-By: Packages' |
    awk -v release="$release" '$1 ~ /^http/ && $2 == release && $3 == "main" { print $1, $2; exit }'
}

# Prints why the package can't be installed here, or nothing.
obstacle() {
  if [ "$(id -u)" != 0 ]; then
    echo "only root can make a Debian"
  elif ! command -v apt-get >/dev/null || [ -z "$(mirror)" ]; then
    echo "apt has no mirror of this Debian"
  elif ! unshare --mount --pid --fork mount -t tmpfs none "$scratch" 2>/dev/null; then
    echo "this machine allows no namespaces with mounts of their own"
  elif ! command -v debootstrap >/dev/null &&
    ! apt-get install -q -y --no-install-recommends debootstrap >&2; then
    echo "debootstrap is not installed"
  fi
}

test_deb() {
  local uri release
  read -r uri release < <(mirror)
  mkdir "$scratch/debian"
  unshare --mount --pid --fork --kill-child --mount-proc bash scripts/package/debian.sh \
    "$scratch/debian" "$uri" "$release" scripts/package/use.sh "$TARGET_DIR"/package/quipu_*.deb
}

# Away from the clone, so that its .cargo/config.toml is not read; only the prebuilt RocksDB is
# named. Quick to build rather than quick to run.
test_cargo_install() {
  local clone started=$SECONDS
  clone=$(pwd)
  # Cargo would take our libraries as they were built from an earlier commit.
  rm -rf "$TARGET_DIR"/cargo-install/debug/build/{quipu,node-,local-nodes,base2}*
  (
    cd "$scratch"
    CARGO_TARGET_DIR=$TARGET_DIR/cargo-install cargo install --locked --debug --force \
      --config "$clone/.cargo/rocksdb.toml" --config 'profile.dev.debug=false' \
      --config 'profile.dev.package."*".opt-level=0' \
      --root "$scratch/installed" --git "file://$clone" quipu quipud
    installed/bin/quipu demo
  )
  echo "test-package: installed by cargo and used in $((SECONDS - started)) s"
}

bash scripts/package/build.sh "$PROGRAMS"
reason=$(obstacle)
if [ -n "$reason" ]; then
  echo "the .deb: skipped, $reason"
else
  test_deb
fi
test_cargo_install
