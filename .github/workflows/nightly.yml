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
        target: [soak, test-nightly, test-covered, test-delayed, test-clients, test-bugs, test-faults]
    runs-on: ubuntu-latest
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # some tests install earlier releases
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
      # Root installs the real systems, and creates the network namespaces of the fault tests.
      - run: sudo -H env "PATH=$RUNNER_TEMP/bin:$PATH" .ci/run ${{ matrix.target }}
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
