# shellcheck shell=bash disable=SC2153 # .ci/run sets SEED
# The slow suites of .ci/run: what each runs, and which of them a check gets.

# Successive checks take these turns, which begin with the suites whose failure would cost most.
# Invariant: a turn has at most one large build (`needs_large_build`), or else the simulator's.
readonly TURNS=(
  "power-cuts s3 s3-faults kafka-transactions checkers plans"
  "upgrade-0.3 upgrade-acting kafka-versions kafka-compare"
  "upgrade-6e76ded6 kubernetes"
  "kafka-clients transaction-kills kafka-tools s3-switch kafka-connect kafka-logins racks"
  "zoo java"
  "kafka-migration kafka-streams kafka-flink package client-packages"
  "sql openapi console eventsourcing tag-queries"
  "strict-sim fuzz rustdoc openid generated-clients"
)
read -ra SUITE_NAMES <<<"${TURNS[*]}"
readonly SUITE_NAMES

# quipu-sql is a workspace of its own, made of these files.
readonly SQL_PATHS='^(sql|client/src|node/objects|proto|lib/(cel|event|tls))/|^Cargo.toml$'

# The files changed since $CI_BASE, or else in the 24 hours up to the newest commit.
changed_files() {
  local base=${CI_BASE:-} since
  if [ -z "$base" ]; then
    since=$(($(git log -1 --format=%ct) - 86400))
    base=$(git rev-list -1 --before="@$since" HEAD)
  fi
  if [ -n "$base" ]; then git diff --name-only "$base"; else git ls-files; fi
}

# Counts the checks: as automation does, or else as this machine has. A new machine begins at the
# number of commits, so that machines which are used only once don't all take the same turn.
check_number() {
  if [ -n "${CI_NUMBER:-}" ]; then
    echo "$CI_NUMBER"
  else
    cat "$CACHE/check-number" 2>/dev/null || git rev-list --count HEAD 2>/dev/null || echo 0
  fi
}

# Whether one of these suites compiles a whole node in another way, an old release, or DataFusion.
needs_large_build() {
  local name
  for name in "$@"; do
    case $name in
      package) return 0 ;;
      sql) [ -e target/sql/debug/quipu-sql ] || return 0 ;;
      upgrade-0.3 | upgrade-6e76ded6)
        [ -n "$(bash scripts/old-release.sh "${name#*-}" --cached)" ] || return 0
        ;;
    esac
  done
  return 1
}

# Whether a check without arguments has taken more than these seconds.
is_later_than() {
  [ -z "$MODE" ] && ((SECONDS > $1))
}

run_suite() {
  if is_later_than "$SLOW_STEP_START_SECONDS"; then
    summary+=("skipped      $1: no time is left on this machine; .ci/run $1")
  else
    step "$1" "suite_${1//[-.]/_}"
  fi
}

# Sets `chosen` to the suites of this check's turn, and lists the others as skipped.
choose_turn() {
  local own=$((CHECK_NUMBER % ${#TURNS[@]})) turn name
  echo "turn      $((own + 1)) of ${#TURNS[@]}: ${TURNS[own]}"
  # shellcheck disable=SC2034 # .ci/run reads it
  read -ra chosen <<<"${TURNS[own]}"
  for turn in "${!TURNS[@]}"; do
    [ "$turn" != "$own" ] || continue
    for name in ${TURNS[turn]}; do
      not_chosen+=("skipped      $name: it has turn $((turn + 1)), and this is turn $((own + 1))")
    done
  done
}

# Without a repository, as in a source archive, every file counts as changed.
check_sql_types() {
  if [ "$MODE" = --full ]; then
    true
  elif [ -e .git ] && ! grep -qE "$SQL_PATHS" <<<"$(changed_files)"; then
    echo "its files did not change"
    exit "$CANNOT_RUN"
  elif [ ! -e target/sql ] && is_later_than "$SLOW_STEP_START_SECONDS"; then
    echo "its files changed, but no time is left; scripts/sql.sh --lint"
    exit "$CANNOT_RUN"
  fi
  bash scripts/sql.sh --lint
}

check_suite_names() {
  local name
  for name in "$@"; do
    if [[ " ${SUITE_NAMES[*]} " != *" $name "* ]]; then
      echo "there is no suite '$name'; the suites are: ${SUITE_NAMES[*]}" >&2
      exit 2
    fi
  done
}

suite_fuzz() {
  bash scripts/fuzz.sh $((SEED % 999999999 + 1))
}

suite_sql() {
  env SEED="$SEED" QUIPU_BIN="$BIN" bash scripts/sql.sh
  QUIPU_SQL=$PWD/target/sql/debug/quipu-sql scenes test_{everything,sql}.py
}

suite_rustdoc() {
  RUSTDOCFLAGS="--cfg tokio_unstable -D warnings" cargo doc --locked --no-deps --workspace
}

suite_package() {
  make test-package
  cargo package --locked --allow-dirty \
    -p quipu-batch -p quipu-event -p quipu-proto -p quipu-secure -p quipu-client
}

suite_power_cuts() {
  local status=0
  "$BIN/quipu-live" power-cuts --file-system ext4 --rounds 2 --rate 200 || status=$?
  [ "$status" != 3 ] || status=$CANNOT_RUN
  return "$status"
}

scenes() {
  env SEED="$SEED" QUIPU_BIN="$BIN" bash scripts/scenes.sh "$@"
}

suite_console() { scenes test_console{,_tasks}.py; }
suite_eventsourcing() { scenes test_eventsourcing.py; }
suite_tag_queries() { scenes test_queries.py; }
suite_openid() { scenes test_openid.py; }
suite_java() { QUIPU_BIN=$BIN bash scripts/java.sh --scenes; }
suite_racks() { need prometheus --version && scenes test_racks.py -rP; }
suite_openapi() { scenes test_openapi.py -rP; }
suite_client_packages() { scenes test_packages.py; }

# By hand an append may take 2 s. Here the simulator is being built beside it.
suite_kubernetes() {
  QUIPU_BIN=$BIN APPEND_SECONDS_MAX=10 bash scripts/kubernetes/test.sh
}

python_suite() {
  need python3 --version
  python3 -B "$@"
}

suite_kafka_clients() { python_suite scripts/clients --binaries "$BIN"; }
suite_kafka_compare() { python_suite scripts/kafka "$BIN" compare; }
suite_kafka_connect() { python_suite scripts/clients/connect.py "$BIN"; }
suite_kafka_flink() { python_suite scripts/clients/word_count.py "$BIN" flink; }
suite_kafka_logins() { python_suite scripts/clients/logins.py "$BIN"; }
suite_kafka_migration() { python_suite scripts/kafka "$BIN" migrate; }
suite_kafka_streams() { python_suite scripts/clients/word_count.py "$BIN" kafka-streams; }
suite_kafka_tools() { python_suite scripts/clients/tools.py "$BIN"; }
suite_kafka_transactions() { python_suite scripts/clients/transactions.py "$BIN"; }
suite_kafka_versions() { python_suite scripts/clients/versions.py "$BIN"; }
suite_s3() { python_suite scripts/backup "$BIN" disaster; }
suite_s3_switch() { python_suite scripts/backup "$BIN" switch; }
suite_s3_faults() { python_suite scripts/backup "$BIN" faults --seed "$SEED"; }
suite_transaction_kills() { python_suite scripts/clients/transaction_kills.py "$BIN"; }

suite_generated_clients() {
  bash -c 'source scripts/test-environment.sh && need protobuf-compiler protoc --version'
  python_suite scripts/clients/generated.py "$BIN"
}

# Node by node to this build, back, and forward again. An append may take 30 s on a shared machine.
upgrade() {
  timeout 600 "$BIN/quipu-live" upgrade --seed 1 "$@" --within 30
  timeout 900 "$BIN/quipu-live" upgrade --seed 1 "$@" --kill
}

suite_upgrade_0_3() {
  local old
  old=$(bash scripts/old-release.sh 0.3)
  upgrade --from "$old"
}

# This build acts as the older release, which tests the procedure but not the older code.
suite_upgrade_acting() {
  upgrade --release 0.1
  upgrade --release 0.2
}

# The first build with a backup and a tier.
suite_upgrade_6e76ded6() {
  local old
  old=$(bash scripts/old-release.sh 6e76ded6)
  python_suite scripts/backup "$BIN" upgrade --from "$(dirname "$old")"
}

# Compares the fast checkers with a search through every order.
suite_checkers() {
  cargo sim check-checkers --histories 1000000 --seed "$SEED"
}

# Replays every plan that once showed a bug, whole, and the seeds of the first of them.
suite_plans() {
  local seed
  cargo sim-build --bin quipu-sim
  printf '%s\n' jepsen-style-tests/tests/plans/*.json |
    xargs -P "$(nproc)" -I PLAN "$SIM" replay PLAN --out target/sim/PLAN
  "$SIM" run --seed 1004 --runs 5 --until 60s
  for seed in 1012 1016 1021 1028; do
    "$SIM" run --seed "$seed" --until 60s
  done
}

suite_zoo() {
  make zoo ARGS=--quick
}

# openraft validates its state at every access.
suite_strict_sim() {
  QUIPU_VALIDATE_RAFT=1 cargo sim run --seed "$SEED" --runs 20 --until 30s
}
