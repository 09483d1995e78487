# The same check as by hand, and each night the full one.
# The container has Rust and a root who may install what is missing;
# privileged, because the test of the package mounts a Debian of its own.
name: check
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
permissions:
  contents: read
jobs:
  check:
    runs-on: ubuntu-latest
    timeout-minutes: 240
    container:
      image: rust:1.95-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # an upgrade is tested from the commit of an earlier release
          persist-credentials: false
      - run: rustup component add clippy rustfmt
      # The checkout belongs to a user whom the container does not know.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # The Kafka clients and tools of the slow suites.
      - run: >
          apt-get update && apt-get install -y --no-install-recommends
          default-jdk-headless maven python3-pip python3-venv systemd
      - uses: actions/setup-go@v6
        with: { go-version: stable, cache: false }
      - uses: actions/setup-node@v6
        with: { node-version: 24 }
      # Installs nextest, cargo-deny and grpcurl.
      - uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none }
      - run: bash .ci/run ${{ github.event_name == 'schedule' && '--full' || '' }}
        env:
          CI_NUMBER: ${{ github.run_number }}
          CI_BASE: ${{ github.event.pull_request.base.sha }}
