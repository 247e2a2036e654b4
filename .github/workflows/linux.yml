# Runs CI for every change. The hunt and the release call this workflow with other steps.
name: linux

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      steps:
        description: The steps for .ci/run. Without any, it runs those of CI.
        type: string
        default: ""

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: ${{ inputs.steps && 360 || 90 }}
    container:
      image: debian:12
      # The tests mount file systems, make loop devices and enter namespaces.
      options: --privileged --init --volume /dev:/dev
    env:
      STEPS: ${{ inputs.steps }}
    steps:
      - run: apt-get update -qq && apt-get install -y -qq bzip2 ca-certificates curl git procps
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # tests read the sources of earlier releases
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - if: contains(inputs.steps, 'hunt')
        name: Remember which tests have waited longest
        uses: actions/cache@v4
        with:
          path: .cache/hunt/passed
          key: hunt-${{ github.run_id }}
          restore-keys: hunt-
      - name: Run the steps
        run: |
          git config --global --add safe.directory "$PWD"
          # shellcheck disable=SC2086
          .ci/run $STEPS
