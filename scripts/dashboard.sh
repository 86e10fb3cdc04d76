#!/bin/sh
# Builds the dashboard from dashboard/ into openmessaging/server/dashboard/. Usage: scripts/dashboard.sh (from `make dashboard`).
# With --check it fails if that changes a file.
set -eu
cd "$(dirname "$0")/../dashboard"

fail() {
    printf 'dashboard: %s\n' "$*" >&2
    exit 1
}

for tool in node npm; do
    command -v $tool >/dev/null || fail "$tool is missing. Install Node.js 26 or newer with npm"
done
node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)' || fail "Node.js $(node --version) is too old; 26 is needed"
# Only what the lock file says; none of the packages needs its install script.
npm ci --ignore-scripts --no-audit --no-fund --loglevel=error
checksums() { find ../openmessaging/server/dashboard -type f ! -name '*.pyc' -exec cksum {} + | sort; }
before=$(checksums)
npm run --silent build -- --logLevel warn
[ "${1:-}" != --check ] || [ "$before" = "$(checksums)" ] || fail "it was not what its sources make. Commit what is built now"
printf 'dashboard: built into openmessaging/server/dashboard\n'
