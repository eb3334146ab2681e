# Checked with actionlint, but it has never run on GitHub.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The upgrade tests build the last release.
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2 # It downloads mdBook, and other versions of PostgreSQL.
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - run: rustup default 1.100
      - run: .ci/run
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: test-failures
          path: target/test-failures
