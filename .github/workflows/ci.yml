# What every change must pass. It installs what it needs with the runner's sudo.
name: CI
on:
  push: { branches: [main] }
  pull_request:
permissions:
  contents: read
jobs:
  ci:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with: { fetch-depth: 0 } # tests take the releases from the history
      - uses: actions/setup-python@v5
        with: { python-version-file: .python-version }
      - uses: actions/setup-java@v5
        with: { distribution: temurin, java-version: "25" }
      - uses: actions/setup-node@v5
        with: { node-version: "26", package-manager-cache: false }
      - name: Allow the user namespaces in which tests cut the network
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run
        timeout-minutes: 90
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v4
        with: { name: logs, path: build/logs }
  # The demo and the README's programs. The night runs more there.
  laptop:
    strategy:
      fail-fast: false
      matrix:
        os: [windows-2025, macos-15]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    defaults: { run: { shell: bash } }
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with: { python-version-file: .python-version }
      - name: Install the locked dependencies, but for the one that comes as source
        run: |
          grep -v qpid-proton requirements/dev.lock > "$RUNNER_TEMP/dev.txt"
          python -m pip install --no-deps -r "$RUNNER_TEMP/dev.txt" -e .
      - run: oms demo
      - run: python -m pytest --suite core --suite quick tests/test_docs.py
