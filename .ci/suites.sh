# shellcheck shell=bash
# The slow suites of .ci/run: what each runs, and which of them a commit gets.

# Name, seconds on two cores, and a pattern of the paths whose change selects the suite. A suite
# whose seconds are `full` compiles a whole node or downloads a stream processor, so only --full or
# its name runs it. The order is by what a failure would cost: the first suites get the time.
readonly SUITES=(
  "power-cuts       100  ^node/storage/"
  "plans            280  ^(node|lib/rules|jepsen-style-tests)/"
  "upgrade-0.3     full  -"
  "upgrade-6e76ded6 full  -"
  "upgrade-acting   150  ^(node|cluster/src/upgrade)/"
  "s3               130  ^(node/objects/|(node|scripts)/.*(archive|backup|cleaner))"
  "s3-faults        220  ^(node/objects/|(node|scripts)/.*(archive|backup|cleaner))"
  "kafka-clients    540  ^((node/kafka|scripts/clients|examples)/|node/service/src/append)"
  "kafka-transactions 80  ^(node/(kafka/|.*transaction)|scripts/clients/)"
  "transaction-kills 220  ^(node/(kafka/|.*transaction)|scripts/clients/)"
  "kafka-versions    60  ^(node/(kafka|partition|core/src/partition)|scripts/clients)/"
  "kafka-compare     30  ^(node/kafka|scripts/kafka)/"
  "kafka-connect     30  ^(node/kafka|scripts/clients)/"
  "kafka-streams   full  -"
  "kafka-flink     full  -"
  "kafka-logins      50  ^(lib/tls|node/service/src/access|scripts/clients)/"
  "kafka-tools       50  ^(node/kafka|scripts/clients)/"
  "kafka-migration  110  ^(docs/migrating.md|scripts/kafka/)"
  "fuzz              90  ^(node/(fuzz|kafka|storage)/|lib/tls/|scripts/fuzz)"
  "zoo              420  ^jepsen-style-tests/src/|zoo.rs$"
  "checkers          20  ^jepsen-style-tests/src/checkers/"
  "strict-sim      full  -"
  "package         full  -"
  "upgrade-0.1     full  -"
  "upgrade-0.2     full  -"
  "upgrade-5619c34 full  -"
  "client-packages  100  ^client/(python|typescript)/"
  "openapi           90  ^node/(gateway|http)/"
  "console          120  ^(node/(console|gateway|http)|client/(scenes|typescript))/"
  "rustdoc           90  ^(client|proto)/"
)
readonly SUITE_NAMES=("${SUITES[@]%% *}" sql)

# The suite `sql` compiles DataFusion, so it has a rule of its own: see sql_if_due.
readonly SQL_PATHS='^(sql|client/src|proto|lib/(cel|event|tls))/|sql(_server)?\.(md|py|rs|sh)$'
readonly SQL_SECONDS_COLD=1290 SQL_SECONDS_WARM=450

# The suites that a change selects get this many seconds, less those of the suite in rotation.
readonly SUITE_SECONDS_MAX=420
# No suite is selected that would make the whole check longer than this many seconds.
readonly CHECK_SECONDS_MAX=2400

chosen=()
not_chosen=()

# The files changed since $CI_BASE, or else in the 24 hours up to the newest commit.
changed_files() {
  local base=${CI_BASE:-} since
  if [ -z "$base" ]; then
    since=$(($(git log -1 --format=%ct) - 86400))
    base=$(git rev-list -1 --before="@$since" HEAD)
  fi
  if [ -n "$base" ]; then git diff --name-only "$base"; else git ls-files; fi
}

# Chooses one suite by the commit, and those that the changes select, while there is time.
choose_suites() {
  local changed suite name seconds paths rotating left=$((CHECK_SECONDS_MAX - SECONDS))
  # The short ones stay in rotation even on a slow machine.
  mapfile -t rotating < <(
    printf '%s\n' "${SUITES[@]}" | awk -v left="$left" '$2 != "full" && ($2 <= left || $2 <= 60)'
  )
  [ "$left" -lt "$SUITE_SECONDS_MAX" ] || left=$SUITE_SECONDS_MAX
  # Without a repository, as in a source archive, every suite counts as changed.
  if [ -e .git ]; then changed=$(changed_files); else changed=Cargo.lock; fi
  read -r name seconds _ <<<"${rotating[SEED / 1000 % ${#rotating[@]}]}"
  chosen=("$name")
  left=$((left - seconds))
  for suite in "${SUITES[@]}"; do
    read -r name seconds paths <<<"$suite"
    if [ "$name" = "${chosen[0]}" ]; then
      continue
    elif [ "$seconds" = full ]; then
      not_chosen+=("skipped      $name: only with --full")
    elif ! grep -qE "$paths|^Cargo.lock$" <<<"$changed"; then
      not_chosen+=("skipped      $name: its files did not change")
    elif [ "$seconds" -gt "$left" ]; then
      not_chosen+=("skipped      $name: its files changed, but it takes too long; .ci/run $name")
    else
      chosen+=("$name")
      left=$((left - seconds))
    fi
  done
  echo "suites    ${chosen[*]}"
}

# Runs the suite if its files have changed, and for every tenth commit, while there is time.
sql_if_due() {
  local seconds=$SQL_SECONDS_COLD
  [ ! -e target/sql/debug/quipu-sql ] || seconds=$SQL_SECONDS_WARM
  if ((SEED / 1000 % 10)) && [ -e .git ] && ! grep -qE "$SQL_PATHS" <<<"$(changed_files)"; then
    echo "its files did not change"
    exit "$CANNOT_RUN"
  elif ((SECONDS + seconds > CHECK_SECONDS_MAX)); then
    echo "it is due, but it takes too long; .ci/run sql"
    exit "$CANNOT_RUN"
  fi
  suite_sql
}

name_suites() {
  local name
  for name in "$@"; do
    if [[ " ${SUITE_NAMES[*]} " != *" $name "* ]]; then
      echo "there is no suite '$name'; the suites are: ${SUITE_NAMES[*]}" >&2
      exit 2
    fi
  done
  chosen=("$@")
}

suite_fuzz() {
  bash scripts/fuzz.sh $((SEED % 999999999 + 1))
}

suite_sql() {
  bash scripts/sql.sh --lint
  env SEED="$SEED" QUIPU_BIN="$BIN" bash scripts/sql.sh
  QUIPU_SQL=$PWD/target/sql/debug/quipu-sql scenes test_everything.py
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

suite_console() { scenes test_console.py; }
suite_openapi() { scenes test_openapi.py -rP; }
suite_client_packages() { scenes test_packages.py; }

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
suite_s3_faults() { python_suite scripts/backup "$BIN" faults --seed "$SEED"; }
suite_transaction_kills() { python_suite scripts/clients/transaction_kills.py "$BIN"; }

# Node by node to this build, back, and forward again. An append may take 30 s on a shared machine.
upgrade() {
  timeout 600 "$BIN/quipu-live" upgrade --seed 1 "$@" --within 30
  timeout 900 "$BIN/quipu-live" upgrade --seed 1 "$@" --kill
}

upgrade_from() {
  local old
  old=$(bash scripts/old-release.sh "$1")
  upgrade --from "$old"
}

# This build acts as the older release, which tests the procedure but not the older code.
suite_upgrade_acting() {
  upgrade --release 0.1
  upgrade --release 0.2
}

suite_upgrade_0_1() { upgrade_from 0.1; }
suite_upgrade_0_2() { upgrade_from 0.2; }
suite_upgrade_0_3() { upgrade_from 0.3; }
suite_upgrade_5619c34() { upgrade_from 5619c34; }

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

# A simulator without planted bugs, in which openraft validates its state at every access.
suite_strict_sim() {
  cargo run --locked --config profile.dev.opt-level=2 --target-dir target/strict \
    --config profile.dev.incremental=false \
    --config profile.dev.package.validit.debug-assertions=true \
    --bin quipu-sim -- run --seed "$SEED" --runs 20 --until 30s
}
