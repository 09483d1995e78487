#!/usr/bin/env bash
# Runs the tests of the workspace (make test): with nextest if it is installed, else with the slower
# `cargo test`. With --simulator it runs only the tests of the simulator that $QUIPU_SIM names.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

PATH=$(bash scripts/test-tools.sh --path)
# With this variable the test of the alert rules fails instead of passing unchecked.
if command -v promtool >/dev/null; then export QUIPU_TEST_PROMTOOL=1; fi

# Tests that start quipud or quipu as a process must find the programs of this source.
cargo build --locked --workspace --bins --tests --examples

# Runs the tests that are, or with --skip are not, in the module `sweeps`.
run() {
  if command -v cargo-nextest >/dev/null; then
    cargo nextest run --locked --workspace --no-fail-fast -- "$@" sweeps::
  else
    cargo test --locked --workspace --no-fail-fast --lib --bins --tests -- "$@" sweeps::
  fi
}

if [ "${1:-}" = --simulator ]; then
  run
else
  run --skip
  cargo test --locked --workspace --doc
fi
