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
  package:
    uses: ./.github/workflows/step.yml
    with: {step: package}

  checkout:
    strategy:
      fail-fast: false
      matrix:
        step: [ruff, mypy, manual, coverage, sanitizers, computing, uvloop, paxos, lowest] # coverage runs tests first
    uses: ./.github/workflows/step.yml
    with:
      step: ${{ matrix.step }}

  tests:
    uses: ./.github/workflows/step.yml
    with: {step: tests}

  units:
    needs: package
    uses: ./.github/workflows/step.yml
    with: {step: units, wheels: .venv/release}

  compiled:
    needs: package
    strategy:
      fail-fast: false
      matrix:
        part: [1/4, 2/4, 3/4, 4/4]
    uses: ./.github/workflows/step.yml
    with:
      step: compiled
      wheels: .venv/release
      part: ${{ matrix.part }}
