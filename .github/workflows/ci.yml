# Each job calls one step of .ci/run, which installs what the step needs.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 4 * * 1" # Debian's packages change without a commit here

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  step:
    name: ${{ matrix.step }} (Python ${{ matrix.python }})
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        step: [ruff, mypy, manual, tests, coverage, package, sanitizers, uvloop, paxos, ci, lowest]
        python: ["3.11"]
        include:
          - {step: tests, python: "3.15"}
    container:
      # .ci/run names the packages of Debian 12.
      image: python:${{ matrix.python }}-bookworm
      # Tests create network namespaces and containers, and wait until orphaned processes are reaped.
      options: --privileged --init
      # Podman and the tests of cached files need a file system that is no overlay.
      volumes: [/tmp]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # tests run the code of earlier releases
          persist-credentials: false
      - name: Let git read a checkout that belongs to the runner's user
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run ${{ matrix.step }}
