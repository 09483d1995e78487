#!/usr/bin/env bash
# Builds quipu-sql, and tests it against real nodes, clients and PostgreSQL (make test-sql).
#
#   scripts/sql.sh [ARGUMENT...]   runs pytest in sql/tests, with the nodes in $QUIPU_BIN
#   scripts/sql.sh --lint          runs the linters
#   scripts/sql.sh --bench ...     runs sql/tests/bench.py, with all programs from $QUIPU_BIN
#
# With $QUIPU_SQL it tests that program, and builds none.
# Exits with 77 if the machine lacks a program that it can't install.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=scripts/test-environment.sh
source scripts/test-environment.sh

use_venv sql sql/tests/requirements.txt
QUIPU_BIN=$(realpath -m "${QUIPU_BIN:-target/debug}")
is_built=${QUIPU_SQL:+yes}
QUIPU_SQL=$(realpath -m "${QUIPU_SQL:-target/sql/debug/quipu-sql}")
export QUIPU_BIN QUIPU_SQL
export PYTHONPATH=$PWD/client/scenes PYTHONDONTWRITEBYTECODE=1
unset CARGO_TARGET_DIR
cd sql/tests

if [ "${1:-}" = --lint ]; then
  ruff check --no-cache
  ruff format --no-cache --check
  cargo clippy --locked --all-targets -- -D warnings
  exit
fi
need postgresql compgen -G '/usr/lib/postgresql/*/bin/initdb'
if [ "${1:-}" = --bench ]; then
  QUIPU_SQL=$QUIPU_BIN/quipu-sql python bench.py "${@:2}"
else
  need_java
  need libpostgresql-jdbc-java test -e /usr/share/java/postgresql.jar
  need curl curl --version
  need chromium chromium --version
  [ -n "$is_built" ] || cargo build --locked
  [ -n "$is_built" ] || [ $# != 0 ] || cargo test --locked
  pytest "$@"
fi
