# One step of .ci/run, for the jobs of ci.yml.
name: Step

on:
  workflow_call:
    inputs:
      step: {type: string, required: true}
      wheels: {type: string, description: the folder that gets the wheel of the step package}
      part: {type: string, description: "a part of the step compiled, such as 2/4"}

jobs:
  step:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      # .ci/run names the packages of Debian 12.
      image: python:3.15-bookworm
      # Tests create network namespaces and containers, and wait until orphaned processes are reaped.
      options: --privileged --init
      # Podman and the tests of cached files need a file system that is no overlay.
      volumes: [/tmp]
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # tests run the code of earlier releases
          persist-credentials: false
      - name: Let git read a checkout that belongs to the runner's user
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - if: inputs.wheels
        uses: actions/download-artifact@v8
        with:
          name: release
          path: ${{ inputs.wheels }}
      - run: .ci/run ${{ inputs.step }}
        env:
          WHEELS: ${{ inputs.wheels }}
          PART: ${{ inputs.part }}
      - name: Run the other tests that need only the extra dev
        if: inputs.step == 'tests'
        run: .venv/bin/pytest -n 4 -m 'ci(unlisted=True)' --ignore=tests/integration --ignore=tests/conformance
      - if: inputs.step == 'package'
        uses: actions/upload-artifact@v7
        with:
          name: release
          path: .venv/release
          include-hidden-files: true
          if-no-files-found: error
