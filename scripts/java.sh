#!/usr/bin/env bash
# Checks the Java client, with the nodes in $QUIPU_BIN (make test-java).
#
#   scripts/java.sh                runs the linters and the client's own tests
#   scripts/java.sh --scenes ...   runs the scenes that all clients share; the rest goes to pytest
#
# Exits with 77 if the machine lacks a program that it can't install.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=scripts/test-environment.sh
source scripts/test-environment.sh

need_java
QUIPUD=$(realpath -m "${QUIPU_BIN:-target/debug}")/quipud
export QUIPUD
readonly MAVEN=(mvn --batch-mode --no-transfer-progress --file client/java)

if [ "${1:-}" = --scenes ]; then
  "${MAVEN[@]}" --quiet test-compile dependency:copy-dependencies
  bash scripts/scenes.sh -m java "${@:2}"
else
  "${MAVEN[@]}" spotless:check checkstyle:check test
fi
