# Runs the slow suites for the nightly and release workflows. See docs/development/testing.md.
name: Slow suites

on:
  workflow_call:
    inputs:
      target:
        description: The make target, which is suites or explore.
        type: string
        required: true

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    # The kubernetes suite needs Debian 12. Several suites create namespaces and mounts.
    container:
      image: golang:1.26-bookworm
      options: --init --privileged --shm-size=1g
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The upgrade suite builds the previous release.
          persist-credentials: false
      - name: Trust the checkout, which another user owns
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: >-
          apt-get update -q && apt-get install -y -q --no-install-recommends iproute2 nftables prometheus-alertmanager
          prometheus-pushgateway
      - uses: actions/setup-node@v5
        with:
          node-version: "20"
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make "$TARGET" RESULTS=/tmp/results
        env:
          TARGET: ${{ inputs.target }}
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: ${{ inputs.target }}
          path: |
            /tmp/results
            **/testdata/fuzz
