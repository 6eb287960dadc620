# The gate for every change, the soak every night, and a draft release for a tag vVERSION.
name: ci

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        suite: >-
          ${{ fromJSON(github.ref_type == 'tag' && '["gate", "soak", "artifacts"]'
            || contains(fromJSON('["push", "pull_request"]'), github.event_name) && '["gate"]'
            || '["soak"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      # Debian 12 has the oldest C library that the programs support.
      image: rust:1.100-bookworm
      # The tests use io_uring, loop devices and network namespaces.
      options: --privileged --init --volume /dev:/dev
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade check builds the last release.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - if: matrix.suite == 'soak'
        uses: actions/setup-node@v4
        with:
          node-version: 26
      - name: Install tools
        run: |
          git config --global --add safe.directory "$PWD"
          apt-get update -qq
          apt-get install -y -qq python3-venv
          rustup component add clippy rustfmt llvm-tools
      - if: matrix.suite == 'gate'
        run: .ci/run
      - if: matrix.suite == 'soak'
        run: |
          .ci/run soak
          .ci/deny advisories
      - if: matrix.suite == 'artifacts'
        run: |
          grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          tools/package/release
      - if: failure()
        # The logs' names have colons, which an upload refuses.
        run: mkdir -p target/artifacts && tar -czf target/artifacts/logs.tar.gz target/ci
      - if: failure() || matrix.suite == 'artifacts'
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.suite }}
          path: target/artifacts

  release:
    if: github.ref_type == 'tag'
    needs: check
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: artifacts
      - env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum --check ./*.sha256
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." ./*
