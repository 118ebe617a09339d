name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # some tests install earlier releases
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - run: make test
        env:
          OTTLA_REQUIRE_COMPILED: "1"
      - run: make docs
