#!/usr/bin/env bash
# Generates the package quipu/v1 below this folder, with the plugins that go.mod names as tools.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

readonly PROTO=../../proto
protoc --proto_path="$PROTO" "$PROTO"/quipu/v1/*.proto \
  --plugin=protoc-gen-go="$(go tool -n protoc-gen-go)" --go_out=. \
  --plugin=protoc-gen-go-grpc="$(go tool -n protoc-gen-go-grpc)" --go-grpc_out=.
