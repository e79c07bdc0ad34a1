name: Scheduled

on:
  schedule:
    - cron: "17 2 * * 1-6"
    # Sunday's run includes the long jobs.
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: make deny advisories

  long:
    name: ${{ matrix.name }}
    if: ${{ github.event.schedule != '17 2 * * 1-6' }}
    strategy:
      fail-fast: false
      # Each timeout leaves at least two hours for building without a cache. GitHub ends any job after 360 minutes.
      matrix:
        include:
          # Five scenarios grow with MINUTES, and run one after the other.
          - name: torture
            command: make torture MINUTES=20 SEED=${{ github.run_number }}
            minutes: 270
          - name: torture-ordinary
            command: make torture-ordinary MINUTES=30 SEED=${{ github.run_number }}
            minutes: 150
          - name: test-long
            command: make test-long
            minutes: 180
          - name: simulate-raft
            command: make simulate-raft
            minutes: 150
          # About 70 minutes for 14 targets.
          - name: fuzz
            command: make --keep-going fuzz FUZZ_SECONDS=300
            minutes: 240
          - name: soak
            command: make soak MINUTES=120
            minutes: 260
          - name: overload
            command: make overload MINUTES=10
            minutes: 150
          - name: upgrade
            command: make upgrade
            minutes: 180
          - name: java
            command: make --keep-going test-java test-site-loss-kafka
            minutes: 150
          - name: minimum-rust
            command: |
              version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
              rustup toolchain install "$version" --profile minimal
              RUSTUP_TOOLCHAIN=$version make build
              bin/mainstem version
            minutes: 120
    uses: ./.github/workflows/ci.yml
    with:
      name: ${{ matrix.name }}
      command: ${{ matrix.command }}
      minutes: ${{ matrix.minutes }}
