name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  linux:
    strategy:
      fail-fast: false
      matrix:
        include:
          # No names means the steps that a change needs, and all steps on main. Some of the third-party programs are not available for arm64.
          - { runner: ubuntu-24.04, steps: "" }
          - { runner: ubuntu-24.04-arm, steps: "test compat/data etcd" }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # The checks expect Debian's packages, and create mounts and network namespaces.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with: { go-version: "1.27", cache: false }
      - uses: actions/setup-node@v4
        with: { node-version: 26 }
      - uses: actions/setup-python@v5
        with: { python-version-file: .python-version }
      - uses: actions/setup-java@v4
        with: { distribution: temurin, java-version: 25 }
      - uses: stCarolas/setup-maven@v5
        with: { maven-version: 3.10.3 }
      - uses: mamba-org/setup-micromamba@v2
      - run: |
          git config --global --add safe.directory "$PWD"
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - run: .ci/run --keep-going ${{ github.event_name == 'push' && '--all' || '' }} ${{ matrix.steps }}

  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo build --locked
