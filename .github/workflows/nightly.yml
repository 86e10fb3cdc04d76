# Each suite of `make nightly` on a runner of its own.
name: Nightly
on:
  schedule: [{ cron: "17 2 * * *" }]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  suite:
    runs-on: ubuntu-24.04
    container: ${{ matrix.container }}
    strategy:
      fail-fast: false
      matrix:
        suite:
          [
            redis, postgresql, nats, kafka, rabbitmq, pulsar, rocketmq, artemis, mosquitto, sqs, sns, databases, apps, store,
            simulation, chaos, server, kafka-protocol, data, captured-seeds, dashboard, clients, benchmarks, environments, windows
          ]
        include:
          - { suite: databases, container: "python:3.14-bookworm" } # the newest MariaDB is fetched with Debian's keys
          - { suite: clients, container: "python:3.14-bookworm" } # Debian has Clang 22
    steps:
      - uses: actions/checkout@v4
        with: { fetch-depth: 0 } # tests take the releases from the history
      - if: ${{ !matrix.container }}
        uses: actions/setup-python@v5
        with: { python-version-file: .python-version }
      - uses: actions/setup-java@v5
        with: { distribution: temurin, java-version: "25" }
      - uses: actions/setup-node@v5
        with: { node-version: "26", package-manager-cache: false }
      - uses: actions/setup-go@v6
        with: { go-version-file: clients/go/go.mod, cache: false }
      - uses: mamba-org/setup-micromamba@v2
      - name: Install Maven, GCC and CMake
        run: |
          micromamba create --yes --prefix "$RUNNER_TEMP/tools" -c conda-forge maven openjdk=25 gxx=16 cmake=4.4
          echo "$RUNNER_TEMP/tools/bin" >> "$GITHUB_PATH"
          echo "CXXFLAGS=--sysroot=/" >> "$GITHUB_ENV" # the client's libraries are the system's
      - if: ${{ !matrix.container }}
        name: Allow the user namespaces in which tests cut the network
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - if: ${{ matrix.container }}
        run: git config --global --add safe.directory "$PWD"
      - run: make suite-${{ matrix.suite }}
        timeout-minutes: 330 # before the runner's own limit, so that the logs are kept
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v4
        with: { name: "logs-${{ matrix.suite }}", path: build/logs }
  # What the suite `windows` runs under Wine, on the real systems.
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
        with: { python-version-file: .python-version }
      - name: Install the locked dependencies, but for the one that comes as source
        run: |
          grep -v qpid-proton requirements/dev.lock > "$RUNNER_TEMP/dev.txt"
          python -m pip install --no-deps -r "$RUNNER_TEMP/dev.txt" -e .
      - run: |
          python -c "from scripts.ci.suites import PORTABLE; print(end=PORTABLE['${{ matrix.tests }}'])" |
            xargs python -m pytest -n 3 -rfEs
