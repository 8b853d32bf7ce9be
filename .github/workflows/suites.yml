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
  list:
    runs-on: ubuntu-24.04
    container: golang:1.26-bookworm
    timeout-minutes: 15
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: |
          suites=$(go run -buildvcs=false ./test/suites -list -explore="$EXPLORE")
          echo "suites=$suites" >>"$GITHUB_OUTPUT"
        env:
          EXPLORE: ${{ inputs.target == 'explore' }}

  # Together, the suites take longer than a job may run.
  run:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.list.outputs.suites) }}
    runs-on: ubuntu-24.04
    # The kubernetes suite needs Debian 12. Several suites create namespaces and mounts.
    container:
      image: golang:1.26-bookworm
      options: --init --privileged --shm-size=1g
    timeout-minutes: 90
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
      - run: make "$TARGET" ONLY="$SUITE" RESULTS=/tmp/results
        env:
          TARGET: ${{ inputs.target }}
          SUITE: ${{ matrix.suite }}
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: ${{ inputs.target }}-${{ matrix.suite }}
          path: |
            /tmp/results
            **/testdata/fuzz
