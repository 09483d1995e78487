#!/usr/bin/env bash
# Copies the locked openraft into the user's cache directory, lets its queues start empty, and
# writes .cargo/openraft.toml, which makes cargo build the copy. Its behaviour does not change.
# The reasons are in docs/adr/0017-many-raft-groups.md.
#
# Called by scripts/deps.sh. Changes nothing when the copy and the file are there.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly CONFIG_FILE=.cargo/openraft.toml

# Replaces the pattern $2 by $3 in the source file $1 of the draft.
replace() {
  local file=$draft/src/$1
  [ "$(grep -c "$2" "$file")" = 1 ] || {
    echo "patch-openraft: $1 does not have exactly one '$2'" >&2
    exit 1
  }
  sed -i.orig "s/$2/$3/" "$file"
}

version=$(grep -A 1 '^name = "openraft"$' Cargo.lock | tail -n 1 | cut -d '"' -f 2)
cache=${XDG_CACHE_HOME:-$HOME/.cache}/quipu
copy=$cache/openraft-$version-$(cksum <scripts/patch-openraft.sh | cut -d ' ' -f 1)

if [ ! -d "$copy" ]; then
  rm -f "$CONFIG_FILE"
  manifest=$(cargo metadata --format-version 1 --locked |
    grep -o "\"manifest_path\":\"[^\"]*/openraft\(-$version\)\?/Cargo.toml\"" | cut -d '"' -f 4)
  mkdir -p "$cache"
  draft=$(mktemp -d "$cache/patching-openraft.XXXXXX")
  trap 'rm -rf "$draft"' EXIT
  cp -R "$(dirname "$manifest")/." "$draft"
  replace engine/engine_impl.rs 'EngineOutput::new(4096)' 'EngineOutput::new(0)'
  replace engine/engine_output.rs 'pending_capacity = 1024' 'pending_capacity = 0'
  replace raft/mod.rs 'with_capacity(1024 \* 8)' 'with_capacity(0)'
  replace replication/inflight_append_queue.rs 'with_capacity(32)' 'new()'
  # Cargo hides the warnings of a registry's crates only.
  printf '\n[lints.rust]\nwarnings = "allow"\n\n[workspace]\n' >>"$draft/Cargo.toml"
  [ -d "$copy" ] || mv "$draft" "$copy"
fi

config="# Written by scripts/patch-openraft.sh (make deps). Delete it to build the original.
paths = ['''$copy''']

[env]
QUIPU_OPENRAFT_PATCHED = '1'"
[ "$(cat "$CONFIG_FILE" 2>/dev/null)" = "$config" ] || echo "$config" >"$CONFIG_FILE"
