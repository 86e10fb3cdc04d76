#!/usr/bin/env bash
# Runs Windows' own Python under Wine, on this checkout: scripts/wine.sh -m pytest tests/storage
# The first run puts it into build/wine, with the locked dependencies. `scripts/install.sh wine` installs Wine itself.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
home=$root/build/wine

fail() {
    echo "wine: $*" >&2
    exit 1
}

# A Windows program can start Linux's `kill`, to which its process ids mean other processes. The namespace also ends
# whatever a run leaves behind. Runs take turns, or one would use the Wine server in the namespace of another.
if [ "$$ ${1:-}" != "1 --confined" ]; then
    command -v wine >/dev/null || fail "Wine is not installed. Run scripts/install.sh wine"
    confined=(unshare --pid --fork --kill-child --mount-proc)
    [ "$(id -u)" = 0 ] || confined+=(--map-root-user)
    "${confined[@]}" true || fail "Wine runs only in a PID namespace of its own. Allow user namespaces, or run this as root"
    mkdir -p "$home"
    exec flock --no-fork "$home/lock" "${confined[@]}" "$root/scripts/wine.sh" --confined "$@"
fi
shift
trap 'exit 130' INT TERM # The first process of a namespace gets only the signals that it handles.

export WINEPREFIX=$home/prefix WINEDEBUG=-all LC_ALL=C.UTF-8
# Microsoft's own C library comes with Python. Wine's does not know Ctrl-Break.
# Without the manager of drives, a `stat` does not have to ask another process.
export WINEDLLOVERRIDES="ucrtbase=n,b;mscoree,mshtml,mountmgr.sys,winedbg.exe="
WINEPATH=$(echo "Z:$home/python;Z:$home/python/Library/bin;Z:$home/python/Scripts" | tr / '\\')
export WINEPATH
unset DISPLAY PYTHONDONTWRITEBYTECODE

# Python cannot use a file or a terminal of Linux as a standard stream.
python() { : | wine "$home/python/python.exe" "$@" 2>&1 | cat; }

install_python() {
    command -v micromamba >/dev/null || fail "micromamba is not installed. It fetches Windows' Python from conda-forge"
    rm -rf "$home/python"
    micromamba create --yes --quiet --prefix "$home/python" --platform win-64 --override-channels -c conda-forge python=3.14
    rm -rf "$home/python/lib" # It would hide Lib.
    rm "$home/python/DLLs/_wmi.pyd" # It calls a function that Wine 8 lacks, and `platform` can do without it.
    local tools=$root/.venv
    [ -x "$tools/bin/uv" ] || fail "uv is not installed. Run make setup, then try again"
    { grep -v '^python-qpid-proton=' "$root/requirements/dev.lock"; echo pip; } |
        "$tools/bin/uv" pip install --quiet --python "$tools/bin/python" --python-platform x86_64-pc-windows-msvc \
            --python-version 3.14 --no-deps --target "$home/python/Lib/site-packages" --requirement -
}

install_package() {
    wine winecfg -v win10
    python -m pip install --quiet --no-index --no-deps --no-build-isolation --editable "Z:$root"
    wineserver --wait # It saves the settings as it ends.
}

# Modules written in Rust get random bytes from a library that Wine 8 lacks. This one forwards to the older function.
install_random() {
    printf 'EXPORTS\nProcessPrng = advapi32.SystemFunction036\n' >"$home/random.def"
    x86_64-w64-mingw32-ld --shared --entry 0 -o "$home/python/bcryptprimitives.dll" "$home/random.def"
}

# once STEP FILE...: runs a step unless it has been run with these files as they are.
once() {
    local state
    state=$({ declare -f "$1"; cat "${@:2}"; } | sha256sum)
    [ "$state" != "$(cat "$home/python/$1.done" 2>/dev/null)" ] || return 0
    echo "wine: ${1/_/ } in $home" >&2
    "$1" >&2
    echo "$state" >"$home/python/$1.done"
}

once install_python "$root/requirements/dev.lock"
once install_random /dev/null
cp "$root/scripts/wine_site.py" "$home/python/Lib/site-packages/sitecustomize.py"
once install_package "$root/pyproject.toml"
# Wine has no git, with which tests would take the releases from the history.
install_releases() { (cd "$root" && .venv/bin/python -c 'from tests.released import *; list(map(released, RELEASES))'); }
once install_releases "$root/tests/released.py"
wineboot &>/dev/null </dev/null # Or Wine's services would inherit the pipe, and keep it open.
python "$@" &
wait $!
