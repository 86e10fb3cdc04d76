#!/bin/sh
# Builds from their makers' sources into .venv/bin, for the tests: NATS' server, of which Debian's is too old to sync each
# message, and h2spec, which asks HTTP/2 servers what the standard wants and is not in Debian.
set -eu
cd "$(dirname "$0")/.."
version=v2.15.3

echo "nats: building nats-server $version and h2spec, about a minute"
export GOBIN="$PWD/.venv/bin"
scripts/with_go.sh go install "github.com/nats-io/nats-server/v2@$version"
scripts/with_go.sh go install github.com/summerwind/h2spec/cmd/h2spec@v2.2.1+incompatible
