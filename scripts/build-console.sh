#!/usr/bin/env bash
# Builds the console into node/console/dist, from where cargo embeds it in quipud.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../node/console"

if ! node -e 'process.exit(+(parseInt(process.versions.node) < 26))' 2>/dev/null ||
  ! command -v npm >/dev/null; then
  if [ -n "${QUIPU_DEPS_PACKAGE:-}" ]; then
    echo "console: a package must have it; install Node.js 26 and npm" >&2
    exit 1
  fi
  echo "console: skipped, it needs Node.js 26 and npm; quipud is built without it"
  exit
fi
if [ ! node_modules/.package-lock.json -nt package-lock.json ]; then
  npm ci --omit=dev --ignore-scripts --no-audit --no-fund --loglevel=error
fi
node build.js
