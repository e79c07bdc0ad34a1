name: CI

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:
    inputs:
      command:
        description: What to run instead of .ci/run.
        type: string
      name:
        description: Distinguishes the calls of one workflow.
        type: string
      minutes:
        description: The timeout for the command.
        type: number
      packages:
        description: An artifact of the same run, to download into bin/packages.
        type: string

permissions:
  contents: read

concurrency:
  group: ci-${{ inputs.name || 'test' }}-${{ github.ref }}
  cancel-in-progress: ${{ github.ref != 'refs/heads/main' }}

defaults:
  run:
    shell: bash

jobs:
  test:
    runs-on: ubuntu-24.04
    # Longer than the deadline of .ci/run, which then still prints its report.
    timeout-minutes: ${{ inputs.minutes || 100 }}
    env:
      # Incremental state takes gigabytes, and would not fit in the cache.
      CARGO_INCREMENTAL: 0
    container:
      # Debian, because Ubuntu's Chromium is a snap. A fixed Rust version, because each one adds lints.
      image: rust:1.100-bookworm
      # Tests mount file systems and create network namespaces, and init reaps the processes that they kill.
      options: --privileged --init --ulimit nofile=131072
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    steps:
      - name: Free disk space on the runner
        run: find /unused -mindepth 2 -delete
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          # The upgrade test builds an older commit.
          fetch-depth: 0
      # make installs the other tools. zstd compresses the cache.
      - name: Prepare the container
        run: |
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          .ci/need zstd
      # Debian's Python, Go, Node.js and Java are too old. setup-python has no builds for Debian.
      - name: Install Python
        run: |
          .ci/conda /opt/python "python=$(<.python-version)"
          echo /opt/python/bin >>"$GITHUB_PATH"
      - uses: actions/setup-go@v6
        with:
          go-version-file: tests/clients/go/go.mod
          cache-dependency-path: tests/clients/go/go.sum
      - uses: actions/setup-node@v6
        id: node
        with:
          node-version: 26
      - uses: actions/setup-java@v5
        if: ${{ inputs.name == 'java' }}
        with:
          distribution: temurin
          java-version: 25
      # The cached clients link to the path of one Node.js version. No restore-keys: cargo never deletes outdated artifacts.
      # Other commands build other things, which would replace or evict this cache.
      - uses: actions/cache@v5
        if: ${{ !inputs.command }}
        with:
          path: |
            ~/.cache/mainstem
            /usr/local/cargo/registry/cache
            /usr/local/cargo/registry/index
          key: test-${{ steps.node.outputs.node-version }}-${{ hashFiles('.github/workflows/ci.yml', '.python-version', 'Cargo.toml', 'Cargo.lock', '.cargo/config.toml', '.ci/lint.mk', '.ci/quick-rustc', 'tests/tools.mk', 'tests/clients/rust/Cargo.lock') }}
      - uses: actions/download-artifact@v7
        if: ${{ inputs.packages }}
        with:
          name: ${{ inputs.packages }}
          path: bin/packages
      - run: ${{ inputs.command || '.ci/run' }}
      - run: make test-image BINARY=bin/mainstem
        if: ${{ !inputs.command }}
      - uses: actions/upload-artifact@v6
        if: ${{ !cancelled() }}
        with:
          name: ${{ inputs.name || 'test' }}-results
          path: |
            bin/test-results
            bin/torture
            bin/soak
            **/fuzz/artifacts
          if-no-files-found: ignore
          overwrite: true

  deny:
    if: ${{ !inputs.command }}
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: make deny
