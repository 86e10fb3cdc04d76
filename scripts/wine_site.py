"""Works around four differences between Wine and Windows. scripts/wine.sh installs it as `sitecustomize`."""

import _thread
import ctypes
import errno
import sys

_LOOPS = {"asyncio.proactor_events": "BaseProactorEventLoop", "asyncio.selector_events": "BaseSelectorEventLoop"}
_waking = _thread.RLock()


def _hide_proc(event: str, arguments: tuple[object, ...]) -> None:
    if event in {"open", "os.listdir", "os.scandir"} and str(arguments[0]).startswith(("/proc/", "\\proc\\")):
        raise FileNotFoundError(errno.ENOENT, "No such file or directory", arguments[0])


def _wake_in_turns(loop_class: type) -> None:
    """Let one thread at a time wake an event loop.

    Wine refuses a send as "would block" while another thread's send on that socket is still returning. asyncio takes
    that for a full socket and drops the wake-up, although the loop may have read the other byte and be asleep again.
    """
    write = vars(loop_class)["_write_to_self"]

    def write_alone(loop: object) -> None:
        with _thread.RLock() if sys.is_finalizing() else _waking:  # a daemon thread may have ended with the lock
            write(loop)

    loop_class._write_to_self = write_alone  # type: ignore[attr-defined]


def _patch_loops(event: str, _: object) -> None:
    """Patch asyncio when a loop makes its sockets, so that programs without one need not import it."""
    if event == "socket.__new__":
        for module, name in list(_LOOPS.items()):
            if (loop_class := getattr(sys.modules.get(module), name, None)) and _LOOPS.pop(module, None):
                _wake_in_turns(loop_class)


if sys.platform == "win32":
    import _winapi

    del _winapi.CopyFile2  # Wine 8 lacks it, and `shutil` can do without it.
    sys.addaudithook(_hide_proc)  # Wine shows that of Linux
    sys.addaudithook(_patch_loops)
    # A new process group ignores Ctrl-C. Under Wine it would ignore Ctrl-Break too.
    ctypes.windll.kernel32.SetConsoleCtrlHandler(None, False)
