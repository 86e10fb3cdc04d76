# Each part of `make nightly` on a runner of its own.
name: Nightly
on:
  schedule: [{ cron: "17 2 * * *" }]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  part:
    runs-on: ubuntu-24.04
    container: ${{ matrix.container }}
    timeout-minutes: 70 # the longest part's 50, and its installations
    strategy:
      fail-fast: false
      matrix:
        part:
          [
            workflows, redis, nats, kafka, rabbitmq, pulsar, rocketmq, artemis, mosquitto, postgres, mariadb, spark,
            slow-data, django, postgresql, postgresql-kit, postgresql-long, postgres-13-driver, postgres-18-driver,
            tools, dashboard, clients, slow, lowest, newest, extras, pythons, coverage, examples, simulation, mistakes,
            durability, ageing, year, faults, chaos, kills, benchmarks, clients-long, clients-fuzz, kafka-clients,
            kafka-apps, kafka-protocol, server-long, dledger, redis-cluster, nats-cluster, kafka-cluster,
            rabbitmq-cluster, pulsar-cluster, rocketmq-cluster, rabbitmq-kit, pulsar-kit, rocketmq-kit, artemis-kit,
            mosquitto-kit, spark-long, kafka-faults, rabbitmq-faults, pulsar-faults, rocketmq-faults, redis-long,
            nats-long, kafka-long, rabbitmq-long, pulsar-long, rocketmq-long, artemis-long, mosquitto-long,
            databases-long, postgres-13, postgres-18, mysql-8.0, mysql-9, mariadb-11.8, schemas-long, streaming-long,
            long, windows-store, windows-runtime, windows-app, windows-cli, windows-programs, windows-collect
          ]
        include:
          - { part: mariadb-11.8, container: "python:3.11-bookworm" } # it is fetched with Debian's keys
    steps:
      - uses: actions/checkout@v4
        with: { fetch-depth: 0 } # tests take the releases from the history
      - if: ${{ !matrix.container }}
        uses: actions/setup-python@v5
        with: { python-version: "3.11" }
      - if: ${{ !matrix.container }}
        uses: mamba-org/setup-micromamba@v2
      - if: ${{ !matrix.container }}
        name: Allow the user namespaces in which tests cut the network
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - if: ${{ matrix.container }}
        run: git config --global --add safe.directory "$PWD"
      - run: make nightly-${{ matrix.part }}
      - if: ${{ !cancelled() }}
        name: Show the line for .ci/results.toml
        run: git diff --unified=0 .ci/results.toml
  # What the parts `windows-*` run under Wine, on the real systems.
  laptop:
    strategy:
      fail-fast: false
      matrix:
        os: [windows-2025, macos-15]
        tests: [store, runtime, app, cli, programs]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    defaults: { run: { shell: bash } }
    steps:
      - uses: actions/checkout@v4
        with: { fetch-depth: 0 } # tests take the releases from the history
      - uses: actions/setup-python@v5
        with: { python-version: "3.11" }
      - name: Install the locked dependencies, but for the one that comes as source
        run: |
          grep -v qpid-proton requirements/dev.lock > "$RUNNER_TEMP/dev.txt"
          python -m pip install --no-deps -r "$RUNNER_TEMP/dev.txt" -e .
      - run: |
          python -c "from scripts.ci.parts import PORTABLE; print(end=PORTABLE['${{ matrix.tests }}'])" |
            xargs python -m pytest -n 3 -rfEs
