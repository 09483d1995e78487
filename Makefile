# What one does with this repository, by name. Each target first makes sure, in under two seconds
# when nothing is missing, that the build has what it needs (scripts/deps.sh).

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

TARGET_DIR := $(or $(CARGO_TARGET_DIR),target)

.PHONY: help deps build dist package demo test test-package test-upgrade test-clients test-kafka \
  test-http sim zoo bench bench-http bench-peers bench-plan bench-transactions microbench \
  bench-backup bench-compaction bench-counts bench-profile bench-rules bench-sql bench-tags manual \
  sql test-sql fmt lint verify test-java test-kubernetes package-arm64

help: ## show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "make %-18s %s\n", $$1, $$2 }' Makefile
	@echo 'arguments: make sim ARGS="--seed 42", make demo ARGS="--help"'

deps: ## check and install what a build needs, build RocksDB and the console
	@bash scripts/deps.sh

build: deps ## release binaries: quipud (node) and quipu (command line)
	cargo build --locked --release --package quipud --package quipu --bins

dist: deps ## the same with full link-time optimisation, for packages and benchmarks
	cargo build --locked --profile dist --package quipud --package quipu --bins

sql: deps ## target/dist/quipu-sql, optimised; it takes longer than the other two
	cd sql && env -u CARGO_TARGET_DIR cargo build --locked --release
	install -D target/sql/release/quipu-sql $(TARGET_DIR)/dist/quipu-sql

package: export QUIPU_DEPS_PACKAGE = 1
package: dist sql ## target/package: a .deb, a .tar.gz and an image with all programs
	bash scripts/package/build.sh $(TARGET_DIR)/dist

package-arm64: export QUIPU_DEPS_PACKAGE = 1
package-arm64: deps ## the same for arm64, on an amd64 Debian
	bash scripts/package/arm64.sh $(ARGS)

# Dev builds: they compile in less than half the time, and `make test` reuses them.
demo: deps ## start a local cluster, append, kill a node, read all back
	cargo build --locked --workspace --bin quipud --bin quipu
	$(TARGET_DIR)/debug/quipu demo $(ARGS)

test: deps ## unit, integration and documentation tests, and a short simulation
	@bash scripts/test-tools.sh
	@bash scripts/test.sh

# Dev builds too. `cargo install` comes in the same test.
test-package: export QUIPU_DEPS_PACKAGE = 1
test-package: deps ## install the package on a bare Debian, use it, remove it
	cargo build --locked --workspace --bins
	bash scripts/package/test.sh $(TARGET_DIR)/debug

# Dev builds: the same that `make test` has made already. Releases are built from their commits,
# once. Another build to come from: make test-upgrade ARGS="--from OTHER/target/debug/quipud".
test-upgrade: IS_NAMED = $(findstring --from,$(ARGS))
test-upgrade: RELEASES = $(if $(IS_NAMED),named,0.3)
test-upgrade: FROM = $(if $(IS_NAMED),,--from "$$(bash scripts/old-release.sh $$release)")
test-upgrade: PLAN = $(filter-out --kill,$(ARGS))
test-upgrade: deps ## from the last release node by node under load, back, forward, finalize
	cargo build --locked --workspace --bins
	for release in $(RELEASES); do \
	  $(TARGET_DIR)/debug/quipu-live upgrade $(FROM) $(PLAN); \
	  $(TARGET_DIR)/debug/quipu-live upgrade --kill $(FROM) $(PLAN); \
	done

# Dev builds. The clients come by the package managers that are there, into the user's cache.
test-clients: deps ## Kafka clients of five languages, while nodes are killed
	cargo build --locked --workspace --bins
	python3 scripts/clients $(ARGS)
	$(if $(ARGS),,python3 scripts/clients/connect.py $(TARGET_DIR)/debug || [ $$? = 77 ])
	$(if $(ARGS),,python3 scripts/clients/tools.py $(TARGET_DIR)/debug || [ $$? = 77 ])
	$(if $(ARGS),,python3 scripts/clients/transactions.py $(TARGET_DIR)/debug || [ $$? = 77 ])
	$(if $(ARGS),,python3 scripts/clients/transaction_kills.py $(TARGET_DIR)/debug || [ $$? = 77 ])

test-kafka: deps ## compare answers with a real Kafka broker, and migrate from it
	cargo build --locked --workspace --bins
	python3 scripts/kafka $(TARGET_DIR)/debug $(ARGS) || [ $$? = 77 ]

test-http: deps ## the HTTP API, its clients and the console; ARGS go to pytest
	cargo build --locked --workspace --bins
	QUIPU_BIN=$(TARGET_DIR)/debug bash scripts/scenes.sh $(ARGS)

test-java: deps ## the Java client: its linters, its tests and the scenes; ARGS go to pytest
	cargo build --locked --workspace --bins
	QUIPU_BIN=$(TARGET_DIR)/debug bash scripts/java.sh
	QUIPU_BIN=$(TARGET_DIR)/debug bash scripts/java.sh --scenes $(ARGS)

test-kubernetes: deps ## the image and the chart on a real Kubernetes; needs root
	cargo build --locked --workspace --bins
	QUIPU_BIN=$(TARGET_DIR)/debug bash scripts/kubernetes/test.sh $(ARGS)

test-sql: deps ## quipu-sql beside PostgreSQL, and with its clients; ARGS go to pytest
	cargo build --locked --workspace --bins
	QUIPU_BIN=$(TARGET_DIR)/debug bash scripts/sql.sh $(ARGS)

sim: deps ## simulate a cluster under faults; ARGS go to quipu-sim
	cargo sim $(ARGS)

# The quick half leaves real processes out. The demo loses events only if its kill comes between
# their acknowledgement and their sending to the followers, so it is repeated until one does.
ZOO_BIN = target/zoo/debug
zoo: deps ## plant bugs in nodes and see that the simulator catches each
	cargo sim zoo run $(ARGS)
ifeq ($(findstring --quick,$(ARGS)),)
	cargo sim-build --bin quipud --bin quipu
	for run in {1..40}; do \
	  { ! QUIPU_ZOO=ack-before-quorum $(ZOO_BIN)/quipu demo --quipud $(ZOO_BIN)/quipud; } | \
	    grep '^verdict: ' && exit; \
	done; exit 1
endif

# Each bench starts its own nodes and takes them away. What the figures mean: docs/benchmarks.md.
QUIPU_BENCH = $(TARGET_DIR)/dist/quipu bench
bench: dist ## measure a local cluster and its disk, about five minutes
	$(QUIPU_BENCH) disk $(ARGS)
	$(QUIPU_BENCH) append --seconds 40 --warmup 5 $(ARGS)
	$(QUIPU_BENCH) append --record-bytes 100 --seconds 20 --warmup 5 $(ARGS)
	$(QUIPU_BENCH) append --record-bytes 100 --rate 2000 --seconds 20 --warmup 5 $(ARGS)
	$(QUIPU_BENCH) latency --seconds 15 $(ARGS)
	$(QUIPU_BENCH) read --record-bytes 100 $(ARGS)
	$(QUIPU_BENCH) read --mode tail --readers 10 $(ARGS)
	$(QUIPU_BENCH) read --mode ends --level linearizable --readers 16 $(ARGS)
	$(QUIPU_BENCH) order $(ARGS)
	$(QUIPU_BENCH) failover --rounds 5 $(ARGS)
	$(QUIPU_BENCH) idle --partitions 300 --seconds 10 $(ARGS)

bench-http: build ## the HTTP API beside gRPC, about two minutes
	QUIPU_BIN=$(TARGET_DIR)/release bash scripts/scenes.sh --bench

# The peers' software comes by the package managers that are there, into the user's cache directory.
# With BINARIES=FOLDER it measures that quipu and quipud, and builds nothing.
bench-peers: $(if $(BINARIES),,dist) ## Quipu beside PostgreSQL, NATS and Kafka, over an hour
	python3 scripts/peers $(if $(BINARIES),--quipu $(BINARIES)/quipu) $(ARGS)

# With BINARIES=FOLDER it measures that quipud, and builds nothing.
bench-transactions: $(if $(BINARIES),,dist) ## transactions on Quipu and Kafka, about five minutes
	python3 -B scripts/peers/transaction_bench.py $(or $(BINARIES),$(TARGET_DIR)/dist) $(ARGS)

bench-rules: $(if $(BINARIES),,dist) ## rules beside Kafka Streams, and handlers; about five minutes
	python3 -B scripts/clients/rules_bench.py $(or $(BINARIES),$(TARGET_DIR)/dist) $(ARGS)

bench-compaction: $(if $(BINARIES),,dist) ## compaction on Quipu and Kafka, about ten minutes
	python3 -B scripts/peers/compaction_bench.py $(or $(BINARIES),$(TARGET_DIR)/dist) $(ARGS)

bench-counts: $(if $(BINARIES),,dist) ## system calls and sleeps for each operation; needs perf
	python3 -B scripts/peers/counts_bench.py $(or $(BINARIES),$(TARGET_DIR)/dist) $(ARGS)

bench-profile: $(if $(BINARIES),,dist) ## processor time of each operation by library; needs perf
	python3 -B scripts/peers/profile_bench.py $(or $(BINARIES),$(TARGET_DIR)/dist) $(ARGS)

bench-backup: $(if $(BINARIES),,dist) ## the tier and the backup on SeaweedFS, about ten minutes
	python3 -B scripts/backup $(or $(BINARIES),$(TARGET_DIR)/dist) bench $(ARGS)

bench-sql: $(if $(BINARIES),,dist sql) ## five queries on Quipu and PostgreSQL
	QUIPU_BIN=$(or $(BINARIES),$(TARGET_DIR)/dist) bash scripts/sql.sh --bench $(ARGS)

bench-tags: $(if $(BINARIES),,dist) ## decisions over tags on Quipu and PostgreSQL; 20 GB of disk
	python3 -B scripts/peers/tags_bench.py $(or $(BINARIES),$(TARGET_DIR)/dist) $(ARGS)

bench-plan: $(if $(BINARIES),,dist) ## the error of `quipu plan` on ten loads, about five minutes
	python3 -B scripts/plan $(or $(BINARIES),$(TARGET_DIR)/dist) $(ARGS)

manual: ## target/manual: the pages of docs as a site with search
	@bash scripts/test-tools.sh --manual
	PATH="$$(bash scripts/test-tools.sh --path)" mdbook build docs

microbench: deps ## micro-benchmarks of single functions
	cargo bench --locked --workspace --bench '*' $(ARGS)

fmt: deps ## format all sources
	cargo fmt --all
	cd sql && cargo fmt

lint: deps ## clippy on everything, warnings are errors
	cargo clippy --locked --workspace --all-targets -- -D warnings

verify: lint ## the quick checks, nothing is written: format, clippy, tidy, shell syntax
	cargo fmt --all --check
	cargo tidy
	for script in scripts/*.sh scripts/package/*.sh .ci/*; do bash -n "$$script"; done
	! command -v python3 >/dev/null || python3 -B scripts/peers/tests.py
	! command -v python3 >/dev/null || python3 -B scripts/clients/tests.py
	! command -v python3 >/dev/null || bash scripts/lint-python.sh
