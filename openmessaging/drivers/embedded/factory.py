"""Opens embedded stores.

All access points of a process share one store per directory. One process owns the directory, and others connect to its
endpoint as clients (`docs/design/protocol.md`). The broker is imported only by a process that becomes an owner.
"""

from __future__ import annotations

import asyncio
import atexit
import concurrent.futures.thread  # noqa: F401 - asyncio imports it lazily, but its fork hooks are needed early
import importlib
import logging
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from openmessaging.broker.options import StoreOptions
from openmessaging.drivers.embedded.endpoint import open_endpoint, read_endpoint
from openmessaging.drivers.embedded.ownership import Keeper, keeper_of, may_own, serving_loop
from openmessaging.model.access_point import AccessPoint, operation_timeout
from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, bad_argument, closed_error, error
from openmessaging.model.spi import Driver, FactoryDefaults
from openmessaging.storage.files import MEMBER
from openmessaging.storage.lock import StoreLock, is_locked
from openmessaging.system.fork import at_fork
from openmessaging.wire.bodies import software

if TYPE_CHECKING:
    from openmessaging.broker.store import Store
    from openmessaging.drivers.embedded.aio import EmbeddedDriver
    from openmessaging.drivers.embedded.sharing_server import SharingServer
    from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver

logger = logging.getLogger("openmessaging.store")
_OPTIONS = frozenset(StoreOptions.__struct_fields__)
IF_OWNER = "_if_owner"
"""The attribute for a command's `auto_create`, which applies only while no other process has used the store."""
_CLIENT_MODULES = ("openmessaging.drivers.embedded.sharing_client", "openmessaging.runtime.bridge")
_OWNER_MODULES = (
    "openmessaging.endpoint.native.server",
    "openmessaging.drivers.embedded.sharing_server",
    "openmessaging.drivers.embedded.sharing_connection",
    "resource",
)
"""Modules that are imported only when processes share a store."""


class SharedStore:
    """A reference-counted store that this process uses, as its owner or as a client."""

    def __init__(self, key: str, options: StoreOptions, store: Store | None = None) -> None:
        self.key = key
        self.options = options
        self.store = store
        self.server: SharingServer | None = None
        self.users = 0
        self._keeper: Keeper | None = None

    def own(self, **while_alone: Any) -> bool:
        """Open the store as its owner; False if another process owns it, or is to. Raises as `open_store`."""
        if not may_own(self.key):
            return False
        self._keeper = self._keeper or keeper_of(self.key)
        if self._keeper is not None:
            self._keeper.keep(self.key, msgspec.to_builtins(self.options))
            return False
        if _is_served(self.key):
            return False

        from openmessaging.broker.store import open_store
        from openmessaging.drivers.embedded.sharing_server import SharingServer

        try:
            store = open_store(self.key, msgspec.structs.replace(self.options, **while_alone))
        except OMSRuntimeException as failure:
            if failure.code != Code.SERVICE_NOT_AVAILABLE:
                raise
            return False
        try:
            endpoint = open_endpoint(self.key, msgspec.to_builtins(self.options))
            self.server = SharingServer(store, endpoint, serving_loop(self.key))
        except OSError as cause:
            logger.warning("other processes cannot use %s while this one does: %s", self.key, cause)
        self.store = store
        return True

    def close(self) -> None:
        """Stop serving the store and close it, if this process owns it."""
        if self._keeper is not None:
            self._keeper.keep(self.key, None)
        server, self.server = self.server, None
        store, self.store = self.store, None
        try:
            if server is not None:
                server.close()
        finally:
            if store is not None:
                store.close()


class EmbeddedFactory(FactoryDefaults):
    """Opens embedded drivers. The asyncio and blocking drivers of a directory share one store."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._stores: dict[str, SharedStore] = {}
        atexit.register(self._at_exit)
        at_fork(before=self._before_fork, after_in_parent=self._in_parent, after_in_child=self._in_child)

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Driver:
        """Open an asyncio driver. Errors from opening the store, as `open_store` describes them, are passed on.

        Raises:
            OMSRuntimeException: The options are invalid or conflict with an open store (`ErrorKind.BAD_ARGUMENT`), or
                another process owns the store and does not answer (`Code.SERVICE_NOT_AVAILABLE`).
        """
        shared = await _in_thread(partial(self._enter, access_point, attributes), self._release)
        if shared.store is not None:
            from openmessaging.drivers.embedded.aio import EmbeddedDriver

            return EmbeddedDriver(self._driver(shared, shared.store))
        from openmessaging.drivers.embedded.sharing_client import open_client

        release = partial(_in_thread, partial(self._release, shared))
        try:
            take_over = partial(_in_thread, partial(self._take_over, shared))
            return await open_client(shared.key, take_over, release, operation_timeout(attributes))
        except BaseException:
            self._release(shared)
            raise

    async def hold(self, access_point: AccessPoint, attributes: dict[str, Any]) -> EmbeddedDriver:
        """Open an asyncio driver as the store's owner.

        Raises:
            OMSRuntimeException: Another process owns the store (`Code.SERVICE_NOT_AVAILABLE`), or as for `open`.
        """
        from openmessaging.drivers.embedded.aio import EmbeddedDriver

        opening = partial(self._open_as_owner, access_point, attributes)
        return EmbeddedDriver(await _in_thread(opening, lambda driver: driver.close()))

    def open_blocking(self, access_point: AccessPoint, attributes: dict[str, Any]) -> BlockingEmbeddedDriver | None:
        """Open a blocking driver, with the same errors as `open`.

        Returns:
            The driver, or None if another process owns the store. Use `open` in that case.
        """
        if access_point.driver != "memory" and keeper_of(os.path.realpath(access_point.path or "")) is not None:
            return None  # without having it opened and closed first
        shared = self._enter(access_point, attributes)
        if shared.store is None:
            self._release(shared)
            return None
        return self._driver(shared, shared.store)

    def lend(self, key: str, store: Store, options: StoreOptions) -> BlockingEmbeddedDriver:
        """Register an already open store, so that `oms:memory:NAME` finds the key `memory:NAME`.

        The store closes with its last user. The returned driver is the first.
        """
        with self._lock:
            shared = self._stores[key] = SharedStore(key, options, store)
            shared.users = 1
        return self._driver(shared, store)

    def _share_memory(self, access_point: AccessPoint, directory: str) -> SharingServer:
        """Serve an open store in memory to the processes that open an empty `directory` after `never_own`."""
        from openmessaging.drivers.embedded.sharing_server import SharingServer

        shared = self._stores[f"memory:{access_point.path or ''}"]
        assert shared.store is not None
        return SharingServer(shared.store, open_endpoint(directory, msgspec.to_builtins(shared.options)))

    def _driver(self, shared: SharedStore, store: Store) -> BlockingEmbeddedDriver:
        from openmessaging.drivers.embedded.threads import BlockingEmbeddedDriver

        return BlockingEmbeddedDriver(store, partial(self._release, shared))

    def _open_as_owner(self, access_point: AccessPoint, attributes: dict[str, Any]) -> BlockingEmbeddedDriver:
        shared = self._enter(access_point, attributes)
        if shared.store is None:
            self._release(shared)
            StoreLock.acquire(shared.key).release()  # raises an error that names the owner
            raise error(
                Code.SERVICE_NOT_AVAILABLE,
                f"{shared.key} was still in use by another process",
                next_step="Try again",
                kind=ErrorKind.LOCKED,
            )
        if shared.store.maintenance.disk_log is not None:  # a server reports disk problems itself
            shared.store.maintenance.disk_log.stop()
        return self._driver(shared, shared.store)

    def _enter(self, access_point: AccessPoint, attributes: dict[str, Any]) -> SharedStore:
        """Add a user to a store, becoming its owner if it has none."""
        given = {name: attributes[name] for name in _OPTIONS if name in attributes}
        # `dict`'s own lookup, so that the attribute is not listed among those that users may give.
        preferred = attributes[IF_OWNER] if dict.__contains__(attributes, IF_OWNER) else {}
        options = _options(given)
        memory = access_point.driver == "memory"
        path = access_point.path or ""
        key = f"memory:{path}" if memory else os.path.realpath(path)
        with self._lock:
            shared = self._stores.get(key) or SharedStore(key, options)
            if shared.users and given and options != shared.options:
                raise _options_conflict("this process", access_point.url)
            if shared.store is None and memory:
                from openmessaging.broker.store import open_memory

                shared.store = open_memory(options)
            elif shared.store is None:
                self._own_or_join(shared, bool(given), {} if "auto_create" in given else preferred)
            self._stores[key] = shared
            shared.users += 1
        return shared

    def _own_or_join(self, shared: SharedStore, given: bool, while_alone: dict[str, Any]) -> None:
        if not shared.own(**while_alone) and (address := read_endpoint(shared.key)) is not None:
            theirs = _options({name: value for name, value in address.options.items() if name in _OPTIONS})
            if given and theirs != shared.options:
                raise _options_conflict("another process", shared.key)
            shared.options = theirs  # in case this process takes over

    def _take_over(self, shared: SharedStore) -> bool:
        """Try to become the store's owner; return whether this process owns it."""
        with self._lock:
            if shared.store is None and shared.users and shared.own():
                logger.info("this process now owns %s", shared.key)
            return shared.store is not None

    def _release(self, shared: SharedStore) -> None:
        """Remove a user and close the store after the last one. The lock makes a concurrent open wait for that."""
        with self._lock:
            if self._stores.get(shared.key) is not shared:
                return  # it belongs to the parent process
            shared.users -= 1
            if shared.users == 0:
                del self._stores[shared.key]
                shared.close()

    def _at_exit(self) -> None:
        """Flush acknowledgements if the process exits without closing its stores."""
        for shared in list(self._stores.values()):
            if shared.store is not None:
                try:
                    shared.store.flush()
                except OMSRuntimeException as failure:
                    logger.warning("%s: the last acknowledged messages may be redelivered: %s", shared.key, failure)

    # ---- forks -------------------------------------------------------------------------------------------------------

    def _before_fork(self) -> None:
        """Wait for changes and imports in progress, since the child inherits a copy of every lock."""
        if self._stores:
            _import_all(_CLIENT_MODULES)
        self._lock.acquire()
        if any(shared.store is not None for shared in self._stores.values()):
            _import_all(_OWNER_MODULES)
        for shared in self._stores.values():
            if shared.store is not None:
                shared.store.runner.before_fork()

    def _in_parent(self) -> None:
        for shared in self._stores.values():
            if shared.store is not None:
                shared.store.runner.after_fork()
        self._lock.release()

    def _in_child(self) -> None:
        """Detach from the parent's stores; the child reopens them on demand."""
        for shared in self._stores.values():
            if shared.store is not None:
                shared.store.runner.leave_locked(_forked(shared.key))
        self._in_parent()
        self._stores = {}


def _is_served(directory: str) -> bool:
    """Whether a store has a living owner that takes clients. Every other case is for `open_store` to judge."""
    is_cluster_node = os.path.exists(os.path.join(directory, MEMBER))
    return not is_cluster_node and read_endpoint(directory) is not None and is_locked(directory)


def _import_all(names: tuple[str, ...]) -> None:
    """Import the sharing modules now. A child forked during an import would wait forever for that module's lock."""
    for name in names:
        importlib.import_module(name)
    software()


def _options(given: dict[str, Any]) -> StoreOptions:
    try:
        return msgspec.convert(given, StoreOptions)
    except msgspec.ValidationError as cause:
        raise OMSRuntimeException(Code.BAD_PARAMETER, f"store options: {cause}") from cause


def _options_conflict(who: str, what: str) -> OMSRuntimeException:
    step = "Close the other access point first, or use the same options"
    return bad_argument(f"{who} has {what} open with other options", next_step=step)


def _forked(directory: str) -> OMSRuntimeException:
    step = "Create producers and consumers in the child: they use the store through the parent"
    return closed_error(f"{directory} was opened by the parent of this process, before the fork", next_step=step)


async def _in_thread[T](work: Callable[[], T], undo: Callable[[T], object] = lambda _: None) -> T:
    """Run `work` in a new thread, since the loop's pool may be busy. On cancellation, `undo` gets the result."""
    result: Future[T] = Future()

    def run() -> None:
        result.set_running_or_notify_cancel()
        try:
            result.set_result(work())
        except BaseException as cause:
            result.set_exception(cause)

    threading.Thread(target=run, name="openmessaging-open", daemon=True).start()
    try:
        return await asyncio.wrap_future(result)
    except asyncio.CancelledError:
        result.add_done_callback(lambda done: undo(done.result()) if done.exception() is None else None)
        raise
