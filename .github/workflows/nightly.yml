name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    strategy:
      fail-fast: false
      matrix:
        target: [suites, explore]
    uses: ./.github/workflows/suites.yml
    with:
      target: ${{ matrix.target }}
