# The same as .ci/run.
name: CI
on: [push, pull_request]
permissions:
  contents: read
jobs:
  all:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
        with: { fetch-depth: 0 } # tests take the releases from the history
      - uses: actions/setup-python@v5
        with: { python-version: "3.11" }
      - run: .ci/run
      - uses: actions/upload-artifact@v4
        with: { name: conformance, path: docs/reference/conformance* }
