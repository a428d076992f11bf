name: test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "0 2 * * *"

permissions:
  contents: read

jobs:
  # Lists the arguments of ./test: none for a change, and each part of the soak at night.
  modes:
    runs-on: ubuntu-24.04
    outputs:
      modes: ${{ steps.soak.outputs.modes || '[""]' }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v6
      - id: soak
        if: github.event_name == 'schedule'
        shell: bash
        run: |
          modes=$(python3 -m scripts.test_runner soak --list | jq -c 'map("soak " + .)')
          echo "modes=$modes" >> "$GITHUB_OUTPUT"

  test:
    needs: modes
    strategy:
      fail-fast: false
      matrix:
        mode: ${{ fromJSON(needs.modes.outputs.modes) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrade test builds the latest release.
          fetch-depth: 0
      - uses: ./.github/actions/toolchains
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/ozone
            ~/.cargo/registry
            ~/.m2/repository
          key: test-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml') }}
      # The tests with disks and network namespaces need root. Maven ignores HOME, and would miss the cache.
      - run: sudo -E env "PATH=$PATH" "MAVEN_OPTS=-Dmaven.repo.local=$HOME/.m2/repository" ./test ${{ matrix.mode }}
      - name: Let the cache action read root's files
        run: |
          sudo mkdir -p ~/.m2
          sudo chown -R "$USER" ~/.cache/ozone ~/.cargo ~/.m2

  dependencies:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
      - uses: EmbarkStudios/cargo-deny-action@v2
