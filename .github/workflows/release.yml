# Tests and publishes a release for every tag such as v0.2.0. `cargo xtask release test` tests the build and the
# publication on one machine.
name: release
on:
  push:
    tags: ["v*"]
permissions: {}

jobs:
  test:
    runs-on: ubuntu-24.04
    permissions:
      contents: read
    steps:
    - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      with:
        persist-credentials: false
    - run: .github/test-in-container.sh --only check,unit,node,daemonset,image,probes,vm

  publish:
    needs: test
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    permissions:
      contents: write # the release
      packages: write # the image and the chart
      id-token: write # the signatures
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
    - uses: actions/checkout@11bd71901bbe5b1630ceea73d27597364c9af683 # v4.2.2
      with:
        persist-credentials: false
    - run: cargo xtask release build --repository "$GITHUB_REPOSITORY" --tag "$GITHUB_REF_NAME"
    - run: echo "$GH_TOKEN" | .setup/bin/crane auth login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
    - run: cargo xtask release publish --repository "$GITHUB_REPOSITORY"
    - run: apt-get update && apt-get install --yes gh
    - run: >-
        gh release create "$GITHUB_REF_NAME" target/release-files/downloads/*
        --repo "$GITHUB_REPOSITORY" --verify-tag --notes-file target/release-files/notes.md
