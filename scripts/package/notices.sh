#!/usr/bin/env bash
# Prints the licences of all crates that are linked into the programs, each text once. Whoever hands
# on the programs has to hand these on too.
#
# Where a crate may be taken under the MIT licence, its copy of the Apache licence is left out.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

# Prints the folder of each crate from elsewhere.
crate_folders() {
  cargo tree --locked "$@" --edges normal,no-proc-macro \
    --prefix none --format '{p}' |
    awk 'NF == 2 { print "/" $1 "-" substr($2, 2) "/Cargo.toml" }' | sort -u |
    grep -F -f - <(cargo metadata --format-version 1 --locked |
      grep -o '"manifest_path":"[^"]*"' | cut -d '"' -f 4) | xargs -d '\n' -n 1 dirname
}

# Prints the licence files in a folder, also of C sources that came with it.
licence_files() {
  local files
  files=$(find "$1" -type f \( -iname 'licen[sc]e*' -o -iname 'copying*' -o -name 'NOTICE*' \) |
    sort)
  if grep -qi "^$1/[^/]*mit[^/]*$" <<<"$files"; then
    files=$(grep -vi "^$1/[^/]*apache[^/]*$" <<<"$files")
  fi
  printf '%s' "$files"
}

declare -A names=() texts=()
while read -r folder; do
  name=$(basename "$folder")
  files=$(licence_files "$folder")
  if [ -z "$files" ]; then
    echo "$name: $(sed -n 's/^license = //p' "$folder/Cargo.toml")"
    continue
  fi
  while read -r file; do
    key=$(tr -d '[:space:]' <"$file" | md5sum | cut -c 1-32)
    names[$key]="${names[$key]:+${names[$key]}, }$name"
    texts[$key]=$file
  done <<<"$files"
done < <({ crate_folders -p quipu -p quipud && cd sql && crate_folders; } | sort -u)

for key in $(printf '%s\n' "${!names[@]}" | sort); do
  printf '\n==== %s\n\n' "${names[$key]}" | fold -s -w 100
  cat "${texts[$key]}"
done
