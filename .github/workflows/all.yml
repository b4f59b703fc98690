name: All tests, with fresh seeds

on:
  schedule:
    - cron: "47 5 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  all:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # Some tests create mount and network namespaces. The manual names Debian 12's versions of
    # phpredis, redis-rb and the exporter.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: azure/setup-helm@v5
      - run: apt-get update && apt-get install --yes --no-install-recommends iproute2 python3-venv
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Run every test
        run: |
          seed=$((100000000 + GITHUB_RUN_NUMBER * 10000))
          echo "to repeat this run: FIRST_SEED=$seed PROPTEST_RNG_SEED=$seed .ci/run all"
          FIRST_SEED=$seed PROPTEST_RNG_SEED=$seed .ci/run all

  install:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run install
