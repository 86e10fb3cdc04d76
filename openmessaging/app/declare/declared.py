"""`Declared`: an app's settings and parts, which is all that running or describing it needs."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any, ClassVar, Literal
from weakref import WeakSet

from openmessaging.app.declare.callee import Middleware, Rule
from openmessaging.app.declare.listener import Listener
from openmessaging.app.declare.service import Service
from openmessaging.app.schedule_methods import ScheduleDefinition
from openmessaging.app.sender import Connection, Publisher
from openmessaging.model.access_point import UrlLike, url_text
from openmessaging.model.formats.codec import Codec
from openmessaging.runtime.drivers import split_password
from openmessaging.tasks.definition import TaskDefinition, TaskRegistry

if TYPE_CHECKING:
    from openmessaging.app.declare.route import AppRoute
    from openmessaging.app.eager.history import JobHistory
    from openmessaging.app.outbox.relay import Relay
    from openmessaging.app.run.supervision.channel import ToSupervisor
    from openmessaging.streaming.windows.definition import Definition as Window

Lifespan = Callable[[Any], AbstractAsyncContextManager[Any]]
"""Called with the app. Code before `yield` runs before the listeners start, the rest after they stop."""


class Declared:
    """The settings of an app, which `App` describes, and the parts that its decorators have recorded."""

    _url = ""
    _given_url = ""
    """The URL with its password."""
    _login: Mapping[str, str] = {}
    """The credentials from the URL or the environment, as attributes. They do not follow the app to another URL."""
    _attributes: Mapping[str, Any] | None
    namespace: str
    requires: Iterable[str]
    emulate: Iterable[str]
    title: str
    version: str
    description: str
    group: str
    codec: Codec
    lifespan: Lifespan | None
    middlewares: list[Middleware]
    rules: dict[type[Exception], Rule]
    grace: float
    concurrency: int | None
    max_jobs: int | None
    max_memory: int | None
    state: dict[str, Any]
    _eager_history: JobHistory
    """The state of its eager jobs. It exists once the app has been eager."""
    _factory: str | None = None
    """The `module:function()` with which a command has made the app."""
    _child: Connection | None
    _all: ClassVar[WeakSet[Declared]] = WeakSet()
    """The apps of this process. A child looks here for one that is in no variable, as when settings have built it."""
    _child_imports: ClassVar[Literal["module", "script"] | None] = None
    """Set while a child process imports the app: whether that is in a module or in the main script."""

    def __init__(self, tasks: TaskRegistry) -> None:
        self._all.add(self)
        self._tell_supervisor: Callable[[ToSupervisor], object] = lambda _: None
        """Sends a message to the supervisor of `oms run`, if there is one."""
        self._at_work: Callable[[], AbstractContextManager[object]] = nullcontext
        """Entered inside the lifespan, but not by children. A supervised worker reports with it."""
        self.tasks = tasks
        self.listeners: list[Listener] = []
        self.services: list[Service] = []
        self.queues: dict[str, tuple[int, dict[str, Any]]] = {}
        """The partitions and settings of each declared queue. They are read when the app starts."""
        self.schedules: dict[str, ScheduleDefinition] = {}
        """The queue, body and settings of each declared schedule. They are read when the app starts."""
        self.routes: list[AppRoute] = []
        self.windows: list[Window] = []
        self.publishers: list[Publisher[Any]] = []
        self.relays: list[Relay] = []
        self.dependency_overrides: dict[Callable[..., Any], Callable[..., Any]] = {}
        """Maps dependencies to the functions that replace them in tests. It is read when the app starts."""

    @property
    def url(self) -> str:
        """The app's directory or URL. A password in the URL is removed from it, and is in `attributes` instead."""
        return self._url

    @url.setter
    def url(self, url: UrlLike) -> None:
        if url != self._url:
            self._set_url(url_text(url))

    @property
    def attributes(self) -> Mapping[str, Any] | None:
        """The connection options that the app gives to `connect`."""
        return {**(self._attributes or {}), **self._login} if self._login else self._attributes

    @attributes.setter
    def attributes(self, attributes: Mapping[str, Any] | None) -> None:
        self._attributes = attributes
        is_copy_of_login = self._login and self._login.items() <= (attributes or {}).items()
        if not is_copy_of_login:  # Other credentials change what the URL's account means.
            self._set_url(self._given_url)

    def _set_url(self, url: str) -> None:
        """Keep a URL apart from its password. An app without a login of its own may get that of the environment."""
        own = self._attributes or {}
        inherited = {}
        has_own_login = "ACCOUNT_KEY" in own or "TLS_CERTIFICATE" in own
        if os.environ.get("OMS_ACCOUNT_KEY") and not has_own_login:
            from openmessaging.runtime.environment import credentials_for

            found = credentials_for(str(url), os.environ)
            inherited = {name: value for name, value in found.items() if name not in own}

        self._url, login = split_password(url, {**own, **inherited} if inherited else own)
        self._login = inherited | login
        self._given_url = url

    def _in_children(self) -> dict[str, TaskDefinition | Listener]:
        """The functions that run in child processes, by `key_of`."""
        functions: list[TaskDefinition | Listener] = [*self.tasks.by_name.values(), *self.listeners]
        return {key_of(each): each for each in functions if runs_in_child(each)}

    def _is_worker(self) -> bool:
        """Return whether this process has started the app's tasks and listeners, or is starting them."""
        raise NotImplementedError

    def _is_connected(self) -> bool:
        """Return whether this process has an open connection, to work or to send."""
        raise NotImplementedError

    def _become_child(self, url: str) -> Connection:
        """Make this the app of a child process, and return its connection, which is not open yet."""
        raise NotImplementedError


class StartedInChild(BaseException):
    """Ends a child's import of a script at the line that starts the app."""


def runs_in_child(callee: TaskDefinition | Listener) -> bool:
    """Whether a worker calls a function in a child process."""
    return callee.runs_in_child if isinstance(callee, TaskDefinition) else callee.run_in == "process"


def key_of(callee: TaskDefinition | Listener) -> str:
    """What a worker and its children call a function."""
    if isinstance(callee, TaskDefinition):
        return f"the task {callee.name}"
    return f"the listener of {', '.join(sorted(callee.queues))} in group {callee.group}"
