#!/usr/bin/env bash
# Builds the node of an earlier release from its recorded commit, and prints where its binary is.
#
# Upgrades are tested from what that release really did, so its source is taken as it was. The
# binary lies in the user's cache directory, outside of every clone, and is built once: minutes
# the first time, nothing afterwards. With --cached nothing is built: it prints nothing instead.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly RELEASE=${1:-} MODE=${2:-}
readonly CACHE=${XDG_CACHE_HOME:-$HOME/.cache}/quipu/releases

fail() {
  echo "old-release: $*" >&2
  exit 1
}

programs=(quipud)
# docs/formats/levels.md says the same.
case $RELEASE in
  0.1) commit=cf7e042 ;;
  0.2) commit=5a9fa51 ;;
  5619c34) commit=5619c34 ;;
  # The last commit of level 5. The one that set the version does not compile.
  0.3) commit=78a0121f ;;
  # Its test also runs the old command line, which lies beside the node.
  6e76ded6) commit=6e76ded6 programs+=(quipu) ;;
  *) fail "no release '$RELEASE' is recorded; there are 0.1, 0.2, 5619c34, 0.3 and 6e76ded6" ;;
esac

readonly commit programs
directory=$CACHE/$RELEASE-$commit-$(uname -m)
readonly directory binary=$directory/quipud
# The releases have most of their dependencies in common.
build_directory=$(realpath -m "${CARGO_TARGET_DIR:-target}")/releases
readonly build_directory

# Builds in a draft directory; a finished one appears by rename, so what exists is whole.
build() {
  local draft started=$SECONDS
  git cat-file -e "$commit^{commit}" 2>/dev/null ||
    fail "this clone does not have commit $commit of release $RELEASE: git fetch --unshallow"
  mkdir -p "$CACHE"
  draft=$(mktemp -d "$CACHE/draft-XXXXXX")
  # shellcheck disable=SC2064 # the draft of now
  trap "rm -rf '$draft'" EXIT
  mkdir "$draft/source" "$draft/done"
  # With the present time on every file, cargo reuses no crate of another release.
  git archive "$commit" | tar -x --touch -C "$draft/source"
  # The script is part of the key of its archive: with today's, the same RocksDB is built only once.
  cp scripts/build-rocksdb.sh "$draft/source/scripts/"
  (
    cd "$draft/source"
    # Flags of the environment would replace those of its .cargo/config.toml.
    unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS CARGO_BUILD_RUSTFLAGS
    bash scripts/deps.sh
    # Nobody debugs it, and without line tables it is a tenth of the size and quicker to build.
    CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 \
      cargo build --locked "${programs[@]/#/--bin=}" --target-dir "$build_directory"
    cp "${programs[@]/#/$build_directory/debug/}" "$draft/done/"
  ) >&2
  rm -rf "$directory"
  mv -T "$draft/done" "$directory"
  echo "old-release: built quipud of $RELEASE in $((SECONDS - started)) s" >&2
}

case $MODE in
  '') [ -x "$binary" ] || build ;;
  --cached) [ -x "$binary" ] || exit 0 ;;
  *) fail "unknown option $MODE" ;;
esac
echo "$binary"
