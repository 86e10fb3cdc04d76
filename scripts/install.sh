#!/usr/bin/env bash
# Installs what tests need, unless it is there: scripts/install.sh NAME... For Debian and Ubuntu, as root or with a sudo
# that asks for no password. Elsewhere it names the missing packages. It starts no service.
set -euo pipefail
cd "$(dirname "$0")/.."
PATH=$PWD/.venv/bin:$PATH:/usr/sbin

fail() {
    echo "install: $*" >&2
    exit 1
}

usage="name some of: $(sed -n 's/^    \([a-z0-9 |-]*\)).*/\1/p' scripts/install.sh | tr -s ' |' '\n' | sort -u | xargs)"
(($#)) || fail "$usage"

missing=()
program() { command -v "$1" >/dev/null || missing+=("${2:-$1}"); }
# Debian's packages of these are too old, so they are not installed from there.
toolchain() { command -v "$1" >/dev/null || fail "$1 is missing. Install $2 or newer, then try again"; }
file() { compgen -G "$1" >/dev/null || missing+=("$2"); }

for name; do
    case $name in
    base) program make; program git; program openssl; toolchain python3 "Python 3.14" ;;
    proton) # The client of AMQP 1.0, which is compiled.
        program cc gcc
        file "$(python3 -c 'import sysconfig; print(sysconfig.get_path("include"))' 2>/dev/null)/Python.h" python3-dev ;;
    chromium | curl | kcat | mosquitto | strace) program "$name" ;;
    prometheus) program promtool prometheus ;;
    redis | rabbitmq) program "$name-server" ;;
    java | artemis | kafka | pulsar | rocketmq | sqs | dledger | spark) toolchain javac "Java 25"; toolchain mvn "Maven 3.10" ;;
    go | nats | h2spec) toolchain go "Go 1.27" ;;
    postgresql) file '/usr/lib/postgresql/*/bin/postgres' postgresql; program pgbouncer ;;
    postgres | mariadb) # Some tests copy from one to the other.
        file '/usr/lib/postgresql/*/bin/postgres' postgresql; program mariadbd mariadb-server ;;
    node) toolchain npm "Node.js 26" ;;
    nginx) program nginx nginx-light ;;
    ab) program ab apache2-utils ;;
    linux) program nft nftables; program ip iproute2 ;;
    cpp)
        toolchain c++ "GCC 16"; toolchain cmake "CMake 4.4"
        program ninja ninja-build; program clang-format-22; program clang-tidy-22
        for each in libasio-dev:asio.hpp libssl-dev:openssl/ssl.h libzstd-dev:zstd.h liblz4-dev:lz4frame.h \
            libisal-dev:isa-l.h nlohmann-json3-dev:nlohmann/json.hpp libgtest-dev:gtest/gtest.h; do
            file "/usr/include/${each#*:}" "${each%:*}"
        done ;;
    clang) program clang-22; file '/usr/lib/llvm-22/lib/clang/*/lib/linux/libclang_rt.fuzzer*' libclang-rt-22-dev ;;
    wine) program wine; file /usr/lib/wine/wine64 wine64; program x86_64-w64-mingw32-ld binutils-mingw-w64-x86-64 ;;
    sqs-moto) ;; # It is in .venv.
    lakes) ;; # The libraries of Delta and Iceberg need no system package.
    quix) ;; # Its test makes an environment for it.
    *) fail "there is no recipe for $name; $usage" ;;
    esac
done

if ((${#missing[@]})); then
    root=(env)
    [ "$(id -u)" = 0 ] || root=(sudo --non-interactive env)
    "${root[@]}" apt-get --version &>/dev/null || fail "packages are missing. On Debian or Ubuntu: sudo apt-get install ${missing[*]}"
    echo "install: ${missing[*]}"
    policy=/usr/sbin/policy-rc.d
    if [ ! -e $policy ]; then
        trap '"${root[@]}" rm -f $policy' EXIT
        printf '#!/bin/sh\nexit 101\n' | "${root[@]}" install /dev/stdin $policy
    fi
    "${root[@]}" apt-get update -qq
    "${root[@]}" DEBIAN_FRONTEND=noninteractive apt-get install -y -qq "${missing[@]}" >/dev/null
fi

from_go() {
    [ ! -e ".venv/bin/$1" ] || return 0
    echo "install: building $2"
    GOBIN=$PWD/.venv/bin go install "$2"
}

for name; do
    case $name in
    artemis | kafka | pulsar | rocketmq | sqs) python -c "from openmessaging.testing.servers import SYSTEMS; SYSTEMS['$name'].fetched()" ;;
    nats) from_go nats-server github.com/nats-io/nats-server/v2@v2.15.4 ;; # Debian's is too old to sync each message.
    h2spec) from_go h2spec github.com/summerwind/h2spec/cmd/h2spec@v2.2.1+incompatible ;;
    proton) .venv/bin/python -m pip install --quiet --disable-pip-version-check --no-deps --no-build-isolation \
        --constraint requirements/dev.lock python-qpid-proton ;;
    wine) scripts/wine.sh --version ;;
    lakes) make --silent build/lakes/.stamp ;;
    spark) make --silent spark ;;
    esac
done
