#!/bin/sh
# Runs a command with a recent Go on its path: scripts/with_go.sh COMMAND...
set -eu
toolchain=v0.0.1-go1.26.8.linux-amd64

command -v go >/dev/null || { echo "Install Go (Debian's package golang-go), then try again" >&2 && exit 1; }
# Go before 1.21, as in Debian 12, does not fetch the newer Go that a module asks for: it comes as a module itself.
if [ -z "$(go env GOTOOLCHAIN)" ]; then
    [ "$(uname -sm)" = "Linux x86_64" ] || { echo "Install Go 1.26 or newer, then try again" >&2 && exit 1; }
    root=$(go env GOMODCACHE)/golang.org/toolchain@$toolchain
    [ -d "$root" ] || { echo "Fetching a newer Go, 70 MB" >&2 && go mod download "golang.org/toolchain@$toolchain"; }
    chmod +x "$root"/bin/* "$root"/pkg/tool/*/*
    export GOROOT="$root" PATH="$root/bin:$PATH"
fi
exec "$@"
