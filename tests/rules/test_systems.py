"""What differs between Linux, macOS and Windows is said once, in `openmessaging/system/`."""

import ast
import re

import pytest

from tests.rules.test_tidy import PACKAGE, TREES, name_of

MODULES = {"fcntl", "resource", "pwd", "grp", "termios", "msvcrt", "_winapi", "ctypes"}
NAMES = re.compile(
    r"sys\.platform|os\.(name|fork|killpg|register_at_fork|gete?uid|sysconf|sched_\w+|fdatasync|sync|pread|pwritev?)"
    r"|signal\.SIG(?!INT|TERM|_)\w+|select\.e?poll|socket\.AF_UNIX|\w*\.add_(signal_handler|reader|writer)"
)
ELSEWHERE = {
    "app/run/": "its pools and its supervisor have one way to start and watch children for each system",
    "testing/servers/": "runs servers that exist only on Unix",
    "benchmark/drivers/mqtt.py": "add_reader, on a loop that `selector_loop` has checked",
    "drivers/mqtt/connection.py": "likewise",
    "cli/bench/run.py": "SIGHUP ends a run",
    "cli/serve.py": "SIGHUP reloads",
    "cli/run.py": "no core dump when it passes on a worker's signal",
    "conformance/child.py": "kills a process of asyncio, which is no `Popen`",
    "connectors/worker/member.py": "Windows cannot probe a process id with a signal",
    "drivers/embedded/endpoint.py": "Unix sockets",
    "endpoint/security/identity.py": "likewise",
    "server/native.py": "likewise",
    "server/notify.py": "systemd's socket",
    "drivers/django/settings.py": "where libpq keeps services",
    "drivers/postgresql/dialer.py": "where libpq keeps passwords",
    "endpoint/security/users.py": "Windows has no mode bits",
    "ledger/peers/dialler.py": "TCP_USER_TIMEOUT",
}
"""The other modules and folders that may differ, and why."""


def differs(node: ast.AST) -> bool:
    match node:
        case ast.Import(names=names):
            return any(each.name in MODULES for each in names)
        case ast.ImportFrom(module=module):
            return module in MODULES
        case ast.Attribute(value=value, attr=name):
            return bool(NAMES.fullmatch(f"{getattr(value, 'id', '')}.{name}"))
        case ast.Call(func=ast.Name(id="hasattr" | "getattr"), args=[ast.Name(id="os" | "signal" | "socket"), *_]):
            return True
        case ast.Constant(value=str(text)):
            return text.startswith("/proc/")
    return False


def lacks_an_encoding(node: ast.AST) -> bool:
    match node:
        case ast.Call(keywords=keywords) if any(each.arg == "encoding" for each in keywords):
            return False
        case ast.Call(func=ast.Attribute(attr="read_text"), args=[]):
            return True
        case ast.Call(func=ast.Attribute(attr="write_text") | ast.Name(id="open"), args=[_]):
            return True
        case ast.Call(func=ast.Attribute(attr="open") | ast.Name(id="open"), args=[*_, ast.Constant() as mode]):
            return bool(re.fullmatch(r"[rwax][t+]*", str(mode.value)))
    return False


def test_what_differs_between_systems_is_in_one_folder() -> None:
    found = [name_of(path) for path, tree in TREES.items() if any(map(differs, ast.walk(tree)))]
    assert not [name for name in found if not name.startswith(("system/", *ELSEWHERE))], "use or extend system/"
    assert not [each for each in ELSEWHERE if not (PACKAGE / each).exists()]


def test_text_files_have_an_encoding() -> None:
    """Windows' default is not UTF-8. The settings of test servers are left to the locale."""
    found = [name_of(path) for path, tree in TREES.items() if any(map(lacks_an_encoding, ast.walk(tree)))]
    assert not [name for name in found if not name.startswith("testing/servers/")]


@pytest.mark.parametrize("code", ["import fcntl", "hasattr(os, 'a')", "a.b.add_reader", "f'/proc/{a}'", "open(a, 'w')"])
def test_a_dependence_on_the_system_is_found(code: str) -> None:
    assert any(differs(node) or lacks_an_encoding(node) for node in ast.walk(ast.parse(code)))
