#!/usr/bin/env bash
# Builds the console into node/console/dist, from where cargo embeds it in quipud.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../node/console"

if ! command -v npm >/dev/null; then
  echo "console: skipped, there is no npm; quipud is built without it"
  exit
fi
if [ ! node_modules/.package-lock.json -nt package-lock.json ]; then
  npm ci --omit=dev --ignore-scripts --no-audit --no-fund --loglevel=error
fi
node build.js
