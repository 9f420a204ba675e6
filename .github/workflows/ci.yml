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
          || '["test", "matrix", "check", "full", "mistakes"]') }}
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
      - uses: actions/setup-node@v6.0.0
        with:
          node-version-file: .node-version
      - run: .ci/run ${{ matrix.part }}

  # Today's releases of Nest, the drivers, the ORMs and the queues. They can fail an unchanged commit, so only the schedule runs this.
  newest:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: buildpack-deps:bookworm
      options: --init --shm-size=10g
    steps:
      - uses: actions/checkout@v6.0.3
        with:
          fetch-depth: 0
      - name: Let git read a checkout that belongs to the runner's user
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          git config --global --add safe.directory "$GITHUB_WORKSPACE/.git"
      - uses: mamba-org/setup-micromamba@v3.2.1
        with:
          micromamba-version: 2.0.5-0
          init-shell: none
      - uses: actions/setup-node@v6.0.0
        with:
          node-version-file: .node-version
      - run: npm run test:newest

  # The commands of the README, from a path with spaces and with Git's default line ends.
  commands:
    strategy:
      fail-fast: false
      matrix:
        os: [windows-2025, macos-15]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    defaults:
      run:
        shell: bash
        working-directory: my clone
    steps:
      - uses: actions/checkout@v6.0.3
        with:
          path: my clone
      - uses: actions/setup-node@v6.0.0
        with:
          node-version-file: my clone/.node-version
      - run: npm pack
      - run: npm run demo
      - name: Pay an invoice with npm start
        run: |
          npm start > start.log 2>&1 &
          trap 'cat start.log' EXIT
          curl --fail --retry 60 --retry-delay 2 --retry-all-errors -X POST http://127.0.0.1:3000/invoices/NW-2025-0001/pay \
            -H 'X-Tenant: Nordwind GmbH' -H 'Idempotency-Key: form-1'
      - name: Install the package, and run its command line
        run: |
          source .ci/versions
          mkdir '../my project'
          cd '../my project'
          echo '{}' > package.json
          npm install --before "$PACKAGES_BEFORE" '../my clone/'*.tgz libsql
          npx nestjs-distributed-lock ls --store 'sqlite:../my clone/billing.db-locks' --namespace billing
      - name: Install the servers of npm test
        if: runner.os == 'macOS'
        run: |
          brew install redis postgresql@17
          echo REQUIRE_SERVERS=1 >> "$GITHUB_ENV"
      - run: npm test
