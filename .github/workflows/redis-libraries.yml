name: Redis libraries

on:
  schedule:
    - cron: "47 5 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  libraries:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    # The manual names Debian 12's versions of phpredis, redis-rb and the exporter.
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with:
          node-version: 20
      - run: apt-get update && apt-get install --yes --no-install-recommends python3-venv
      - run: .ci/run redis-libraries
