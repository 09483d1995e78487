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
      image: rust:1.100-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # an upgrade is tested from the commit of an earlier release
          persist-credentials: false
      - run: rustup component add clippy rustfmt
      # The checkout belongs to a user whom the container does not know.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update && apt-get install -y --no-install-recommends systemd
      - uses: actions/setup-go@v6
        with: { go-version: "1.27", cache: false }
      - uses: actions/setup-node@v6
        with: { node-version: 26 }
      - uses: actions/setup-java@v5
        with: { distribution: temurin, java-version: 25 }
      - uses: stCarolas/setup-maven@v5
        with: { maven-version: 3.10.3 }
      # It also installs nextest, cargo-deny and grpcurl later.
      - uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none }
      - run: |
          micromamba create -y -p "$RUNNER_TEMP/tools" -c conda-forge python=3.15 pip
          echo "$RUNNER_TEMP/tools/bin" >>"$GITHUB_PATH"
      - run: bash .ci/run ${{ github.event_name == 'schedule' && '--full' || '' }}
        env:
          CI_NUMBER: ${{ github.run_number }}
          CI_BASE: ${{ github.event.pull_request.base.sha }}
