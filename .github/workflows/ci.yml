# actionlint checks this workflow. It has not run on GitHub yet.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: '17 3 * * *'

permissions:
  contents: read

jobs:
  ci:
    strategy:
      fail-fast: false
      matrix:
        # See .ci/run. Each night, the specs and planted mistakes run that a commit only samples.
        part: >-
          ${{ fromJSON(github.event_name == 'schedule'
          && '["all-matrix", "all-full", "all-mistakes"]'
          || '["test", "matrix", "check", "nodes", "full", "mistakes"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ github.event_name == 'schedule' && 150 || 45 }}
    container:
      # The tests fetch their servers from Debian's packages.
      image: buildpack-deps:bookworm
      # The tests kill processes, whose children must be reaped. Databases keep their files in shared memory.
      options: --init --shm-size=10g
    steps:
      - name: Install Java, for ZooKeeper
        run: apt-get update && apt-get install --yes --no-install-recommends default-jre-headless
      - uses: actions/checkout@v6.0.3
        with:
          # The compatibility tests take earlier releases from the history.
          fetch-depth: 0
      - name: Let git read a checkout that belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v3.2.1
        with:
          micromamba-version: 2.0.5-0
          init-shell: none
      - run: .ci/run ${{ matrix.part }}
