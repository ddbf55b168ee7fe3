# Tests every pull request: plain `cargo test`, `cargo xtask test`, the release image, and the client on macOS and Windows.
name: pull request
on:
  pull_request:
permissions: {}
concurrency:
  group: pull-request-${{ github.ref }}
  cancel-in-progress: true
env:
  CARGO_INCREMENTAL: "0"

jobs:
  # These tests must pass without root and without installed tools.
  portable:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
    steps:
    - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      with:
        persist-credentials: false
    - run: rustup toolchain install --no-self-update
    - run: cargo test --locked

  test:
    strategy:
      fail-fast: false
      matrix:
        flags: ["", --only=image]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
    steps:
    - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      with:
        persist-credentials: false
    - run: .github/test-in-container.sh ${{ matrix.flags }}

  client:
    strategy:
      fail-fast: false
      matrix:
        include:
        - runner: macos-15
          target: aarch64-apple-darwin
        - runner: windows-2025
          target: x86_64-pc-windows-gnu
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    permissions:
      contents: read
    defaults:
      run:
        shell: bash
    env:
      TARGET: ${{ matrix.target }}
      PROGRAM: target/${{ matrix.target }}/debug/mesh-tracer
    steps:
    # Keep the line ends of the test data.
    - run: git config --global core.autocrlf false
    - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      with:
        persist-credentials: false
    - run: rustup toolchain install --no-self-update && rustup target add "$TARGET"
    - run: cargo build --locked --package mesh-tracer --target "$TARGET"
    - name: Explain a call
      run: |
        "$PROGRAM" --version
        "$PROGRAM" explain --facts testing/lab/meshes/demo/cluster.yaml --from shop/cart-0 \
          --to 10.244.1.70:8080 --send http --host 10.244.1.70 | tee answer.txt
        grep -q REJECTED answer.txt
    - name: Replay a tape
      run: |
        "$PROGRAM" replay testing/data/tapes/demo/input.jsonl | tee records.txt
        grep -qi rejected records.txt
    - name: The daemon refuses to start
      run: |
        if "$PROGRAM" check 2> refusal.txt; then exit 1; fi
        grep Linux refusal.txt
