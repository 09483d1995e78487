#!/usr/bin/env bash
# Tests the HTTP API, its two clients and the console against real nodes (make test-http).
#
#   scripts/scenes.sh [ARGUMENT...]   runs pytest in client/scenes, on the programs in $QUIPU_BIN
#   scripts/scenes.sh --lint          runs the linters and type checkers of all these
#   scripts/scenes.sh --bench         runs client/scenes/bench.py
#
# Exits with 77 if the machine lacks a program that it can't install.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=scripts/test-environment.sh
source scripts/test-environment.sh

QUIPU_BIN=$(realpath -m "${QUIPU_BIN:-target/debug}")
export QUIPU_BIN QUIPUD=$QUIPU_BIN/quipud PYTHONPATH=$PWD/client/python PYTHONDONTWRITEBYTECODE=1

npm_install() {
  if [ ! "$1/node_modules/.bin" -nt "$1/package-lock.json" ] || [ ! -e "$1/node_modules/eslint" ]
  then
    npm --prefix "$1" ci --include=dev --ignore-scripts --no-audit --no-fund --loglevel=error
  fi
}

need_node
need curl curl --version
need jq jq --version
use_venv scenes client/scenes/requirements.txt
npm_install client/typescript
npm --prefix client/typescript run --silent prepare
# Within the client's package, the tutorial finds that and its other dependencies.
readonly TUTORIAL=client/typescript/dist/tutorial
mkdir -p "$TUTORIAL"
cp examples/courses/typescript/{*.ts,tsconfig.json} "$TUTORIAL"

case ${1:-} in
  --lint)
    ruff check --no-cache client/python client/scenes examples/courses
    ruff format --no-cache --check client/python client/scenes examples/courses
    bash scripts/blocking-client.sh | diff client/python/quipu/_blocking.py -
    (cd client/python && PYTHONPATH='' mypy --cache-dir=/dev/null .)
    (cd examples/courses/python && mypy --cache-dir=/dev/null .)
    npm_install node/console
    client/typescript/node_modules/.bin/tsc --project "$TUTORIAL"
    npm --prefix client/typescript run lint
    npm --prefix client/typescript run lint -- --no-ignore 'dist/tutorial/*.ts'
    npm --prefix node/console run lint
    ;;
  --bench)
    need wrk command -v wrk
    python client/scenes/bench.py
    ;;
  *)
    if [[ $* != *.py* || $* == *console* || $* == *openid* ]]; then
      need chromium chromium --version
      npm_install node/console
    fi
    if [[ $* != *.py* || $* == *openid* ]]; then
      need_java
    fi
    if [[ $* != *.py* || $* == *projections* ]]; then
      need postgresql compgen -G '/usr/lib/postgresql/*/bin/initdb'
    fi
    cd client/scenes
    pytest "$@"
    ;;
esac
