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
    - name: Get Go
      run: docker cp "$(docker create golang:1.26-bookworm)":/usr/local/go "$RUNNER_TEMP/go"
    - name: Get ztunnel
      if: matrix.part == 'ambient'
      run: docker cp "$(docker create istio/ztunnel:1.30.3)":/usr/local/bin/ztunnel "$RUNNER_TEMP/ztunnel"
    # The tests load probes and create network namespaces and cgroups. The lab's containerd keeps its files in /run, and
    # cannot mount them from the container's own overlay.
    - name: Test
      run: |
        docker run --interactive --privileged --cgroupns=host --pid=host --volume /run \
          --volume "$PWD:/checkout" --workdir /checkout --volume "$RUNNER_TEMP:/tools" \
          --env PART --env MESH_TRACER_ZTUNNEL=/tools/ztunnel rust:1.95-bookworm bash -e <<'EOF'
        git config --global --add safe.directory '*'
        PATH="/tools/go/bin:$PATH" .ci/run --only "$PART" </dev/null
        EOF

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
