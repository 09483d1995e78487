# Builds the packages of a tag and attaches them to its release. CONTRIBUTING.md has the steps.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: write
jobs:
  packages:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: The tag is the version in Cargo.toml
        run: grep -qx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: actions/setup-node@v6
        with: { node-version: 26 }
      # On the oldest supported Debian, so that newer ones can run it too.
      - name: Build
        run: >
          docker run --rm --volume "$PWD:/src" --workdir /src
          --env SOURCE_DATE_EPOCH="$(git log -1 --format=%ct)"
          --volume "$(dirname "$(command -v node)")/..:/opt/node:ro"
          rust:1.100-bookworm sh -c 'PATH=/opt/node/bin:$PATH make package'
      - name: Attach
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk -v entry="## ${GITHUB_REF_NAME#v}" '/^## / { on = $0 == entry; next } on' CHANGELOG.md |
            gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file - target/package/*
