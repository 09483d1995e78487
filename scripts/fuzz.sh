#!/usr/bin/env bash
# A short run of each target in node/fuzz: scripts/fuzz.sh [SEED [RUNS]]
#
# It needs stable Rust and a C++ compiler. Only the targets are instrumented, with the source files
# that they include and the generic code that those use.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly SEED=${1:-1} RUNS=${2:-20000}
readonly DIR=${CARGO_TARGET_DIR:-target}/fuzz
# Cargo cleans only a folder that it has created.
readonly OPTIONS=(--quiet --locked --manifest-path node/fuzz/Cargo.toml --target-dir "$DIR/cargo")

# For a seed of 0, libFuzzer would pick one itself.
if [[ $# -gt 2 || ! "$SEED $RUNS" =~ ^[1-9][0-9]{0,8}\ [1-9][0-9]{0,8}$ ]]; then
  echo "usage: scripts/fuzz.sh [SEED [RUNS]], each from 1 to 999999999" >&2
  exit 2
fi

# Writes a target's first inputs, given with \x escapes.
inputs() {
  local folder=$DIR/corpus/$1 count=0 text
  mkdir -p "$folder"
  for text in "${@:2}"; do printf '%b' "$text" >"$folder/$((++count))"; done
}

# A Kafka frame of KEY, VERSION, and what follows the client's id.
frame() {
  printf '\\x%02x' 0 0 0 $((11 + $(printf '%b' "$3" | wc -c))) 0 "$1" 0 "$2" 0 0 0 7 0 1 99
  printf '%s' "$3"
}

rm -rf "$DIR/corpus"
# Inputs of one target differ in size: libFuzzer sorts by it, and a folder has no fixed order.
zeros=$(printf 'A%.0s' {1..43})
token=quipu_00000000000000ab_$zeros
inputs credentials 'Basic YW5uOnBlbmNpbA==' "Bearer $token" '\x00ann\x00pen' 'ann\x00ann\x00pen' \
  "n,,\x01host=a\x01auth=Bearer $token\x01\x01"
inputs scram "n,,n=ann,r=abc\nc=biws,r=abcserver,p=$zeros=" 'y,a=a=2Cb,n=a=2Cb,r=1,x=y\n\x1fz' \
  "n,,n=ann,r=ab\nc=biws,r=ababserver,p=$zeros$zeros=="
inputs kafka 'PRI * HTTP/2.0' '\x16\x03\x01\x02' "$(frame 18 3 '\x00\x05kcat\x021\x00')" \
  "$(frame 17 1 '\x00\x05PLAIN')$(frame 36 1 '\x00\x00\x00\x04\x00a\x00b')" \
  "$(frame 36 2 '\x00\x05\x00a\x00b\x01\x07\x01x')" "$(frame 3 1 '\x00\x00\x00\x01\x00\x01t')" \
  "$(frame 0 9 "\x00$(printf '\\x02\\x00\\x00%.0s' {1..20})")"
# The frame of docs/formats/segment.md, and its label alone.
label=$(sed -n 's/^| label.*`\(.*\)` |$/ \1/p' docs/formats/segment.md | tr -d '\n')
label=${label// /\\x}
inputs segment "$label$(printf 'knot%.0s' {1..128})$label" "$label"
inputs token 'eyJhbGciOiJFZERTQSJ9.e30.AA' '{"alg":"RS256","kid":"a"}\n{"iss":"a","exp":1.5}\ns'
inputs certificate
# Self-signed, for O=shop and CN=ann.
base64 -d >"$DIR/corpus/certificate/1" <<'END'
MIIBOzCB7qADAgECAgEBMAUGAytlcDAdMQ0wCwYDVQQKDARzaG9wMQwwCgYDVQQDDANhbm4wHhcNMjYxMjI1MDUwOTAxWhcN
MjcwMTI0MDUwOTAxWjAdMQ0wCwYDVQQKDARzaG9wMQwwCgYDVQQDDANhbm4wKjAFBgMrZXADIQChXbloKIhkrZcpD5e3oHJf
b+xXqTWfnSjcbhRAm8esnaNTMFEwHQYDVR0OBBYEFD1jwZlc5fbafnXjWhDiP9MXm+9qMB8GA1UdIwQYMBaAFD1jwZlc5fba
fnXjWhDiP9MXm+9qMA8GA1UdEwEB/wQFMAMBAf8wBQYDK2VwA0EAx8WJGLy6cqQDfi0Gxt0911kZ4etiXu/wzfD0b+lnmVyZ
KMInuQzybZfEr1lw9cbVsNerRMb8ZFBy13rP1/mXCQ==
END

# Cargo watches the included files by absolute path. With a target folder that another checkout
# has used, it would miss our changes.
cargo clean "${OPTIONS[@]}" -p quipu-fuzz

for source in node/fuzz/fuzz_targets/*.rs; do
  name=$(basename "$source" .rs)
  log=$DIR/$name.log
  cargo rustc "${OPTIONS[@]}" --bin "$name" -- \
    -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=3 \
    -Cllvm-args=-sanitizer-coverage-{inline-8bit-counters,pc-table}
  # Reloading depends on the clock and use_cmp on addresses: with them a seed would not repeat.
  # Backtraces are off because the Kafka decoder would take one for each error.
  if ! RUST_LIB_BACKTRACE=0 "$DIR/cargo/debug/$name" -seed="$SEED" -runs="$RUNS" -max_len=1024 \
    -timeout=20 -reload=0 -use_cmp=0 -artifact_prefix="$DIR/$name-" "$DIR/corpus/$name" \
    >"$log" 2>&1; then
    grep -av '^#[0-9]' "$log" >&2
    echo "fuzz: $name failed; repeat with: scripts/fuzz.sh $SEED $RUNS" >&2
    exit 1
  fi
  awk -v name="$name" '
    $2 == "INITED" { first = $4 }
    $2 == "DONE" { print "fuzz: " name ": coverage from " first " to " $4 " edges" }' "$log"
done
echo "fuzz: passed; repeat with: scripts/fuzz.sh $SEED $RUNS"
