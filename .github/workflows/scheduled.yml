# Runs every part of `cargo xtask test --full` each night, each on a machine of its own.
name: scheduled
on:
  schedule:
  - cron: "17 2 * * *"
  workflow_dispatch:
permissions: {}

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        # A test of xtask compares this list with its parts.
        part:
        - check
        - unit
        - node
        - daemonset
        - image
        - slow
        - demo
        - probes
        - vm
        - cpus
        - arm64
        - browser
        - store
        - cluster
        - istio
        - custom
        - cilium
        - failures
        - late
        - day
        - apps
        - generated
        - edits
        - ambient
        - fuzz
        - clients
        - install
        - release
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    permissions:
      contents: read
    env:
      PART: ${{ matrix.part }}
    steps:
    - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      with:
        persist-credentials: false
    - name: Make room for a real Istio
      run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
    - name: Get ztunnel
      if: matrix.part == 'ambient'
      run: docker cp "$(docker create istio/ztunnel:1.30.3)":/usr/local/bin/ztunnel "$RUNNER_TEMP/ztunnel"
    - name: Test
      run: MESH_TRACER_ZTUNNEL=/tools/ztunnel .github/test-in-container.sh --only "$PART"

  dockerfile:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: read
    steps:
    - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      with:
        persist-credentials: false
    - run: docker build --tag mesh-tracer .
    - run: docker run --rm mesh-tracer --version
