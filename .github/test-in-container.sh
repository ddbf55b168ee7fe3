#!/usr/bin/env bash
# Runs `.ci/run` with these arguments in a container that has Rust, Go and Python. RUNNER_TEMP is its folder /tools.
set -euo pipefail
docker cp "$(docker create golang:1.27-bookworm)":/usr/local/go "$RUNNER_TEMP/go"
docker cp "$(docker create python:3.15-bookworm)":/usr/local "$RUNNER_TEMP/python"
# The tests load probes and create network namespaces and cgroups. The lab's containerd keeps its files in /run, and
# cannot mount them from the container's own overlay.
docker run --interactive --privileged --cgroupns=host --pid=host --volume /run \
  --volume "$PWD:/checkout" --workdir /checkout --volume "$RUNNER_TEMP:/tools" \
  --env MESH_TRACER_ZTUNNEL rust:1.100-bookworm bash -es -- "$@" <<'EOF'
git config --global --add safe.directory '*'
PATH="/tools/go/bin:/tools/python/bin:$PATH" .ci/run "$@" </dev/null
EOF
