# What takes too long for every change: the parts of `make nightly`, and `make test` on every supported Python.
name: Nightly
on:
  schedule: [{ cron: "17 2 * * *" }]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  parts:
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        part: [tests, pythons, coverage, conformance, durability, simulation, chaos]
    steps:
      - uses: actions/checkout@v4
        with: { fetch-depth: 0 } # tests take the releases from the history
      - uses: actions/setup-python@v5
        with: { python-version: "3.11\n3.12\n3.14\n3.13" } # the last one is the default
      - run: sudo apt-get update && sudo apt-get install --yes redis-server rabbitmq-server mosquitto postgresql mariadb-server nginx-light apache2-utils kcat maven
      - run: make setup && scripts/nats.sh
      - run: make nightly-${{ matrix.part }} FAULTS=leader-kill # each fault takes 40 minutes

  pythons:
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        python: ["3.12", "3.13", "3.14"]
    steps:
      - uses: actions/checkout@v4
        with: { fetch-depth: 0 }
      - uses: actions/setup-python@v5
        with: { python-version: "${{ matrix.python }}" }
      - run: make test PYTHON=python
