# The short tests, on both processors. `./dev ci` also runs the deep ones.
name: test

on:
  push:
    branches: ["**"]  # Tags start the workflow `release` instead.
  pull_request:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # With CI set, warnings are errors, which the code is kept fit for only with Debian 12's compiler.
      - run: env -u CI ./dev test
        env:
          KVASIR_TEST_REQUIRE_PROGRAMS: 1  # Otherwise a test whose server is missing is skipped.
