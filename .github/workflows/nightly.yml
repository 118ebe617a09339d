name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    name: ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        target: [soak, test-nightly, test-covered, test-delayed, test-clients, test-bugs, test-faults, test-postgres]
    runs-on: ubuntu-latest
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # some tests install earlier releases
      - uses: ./.github/actions/toolchains
      # Root installs the real systems, and creates the network namespaces of the fault tests.
      - run: sudo -H env "PATH=$PATH" .ci/run ${{ matrix.target }}
      - uses: actions/upload-artifact@v4
        if: always() && matrix.target == 'test-covered'
        with:
          name: coverage
          path: .tox/coverage
          include-hidden-files: true
      - uses: actions/upload-artifact@v4
        if: failure() && matrix.target == 'soak'
        with:
          name: found-seeds
          path: tests/soak/found_seeds.txt
