#!/usr/bin/env bash
# Runs ruff and mypy on the Python folders that have a pyproject.toml. Both come from PyPI into the
# user's cache directory, once.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

readonly RUFF=0.17.8 MYPY=2.5.0
# mypy is compiled for one version of Python.
PYTHON=$(python3 -c 'import sys; print(sys.implementation.cache_tag)')
readonly TOOLS=${XDG_CACHE_HOME:-$HOME/.cache}/quipu/lint/ruff-$RUFF-mypy-$MYPY-$PYTHON

if [ ! -e "$TOOLS/installed" ]; then
  python3 -m pip install --quiet --disable-pip-version-check --upgrade --target "$TOOLS" \
    "ruff==$RUFF" "mypy==$MYPY"
  touch "$TOOLS/installed"
fi
for settings in */pyproject.toml; do
  (
    cd "$(dirname "$settings")"
    "$TOOLS/bin/ruff" check --no-cache
    "$TOOLS/bin/ruff" format --no-cache --check
    PYTHONPATH=$TOOLS python3 -m mypy --cache-dir=/dev/null .
  )
done
