"""`ConnectionUsers`: finds out whether a connection is used by the worker or by its child processes."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from itertools import chain

from openmessaging.app.declare.callee import Callee, Rule
from openmessaging.app.declare.declared import Declared, key_of, runs_in_child
from openmessaging.app.declare.listener import Listener
from openmessaging.app.declare.selection import Selection
from openmessaging.app.declare.signature import Signature, signature
from openmessaging.app.run.pool import entry, reach
from openmessaging.app.run.supervision.worker import runs_users_code
from openmessaging.runtime.listener import Reject, Retry
from openmessaging.system.descriptors import Descriptor
from openmessaging.tasks.definition import TaskDefinition


class ConnectionUsers:
    """Sorts an app's functions by the process that runs them, and asks `reach` which descriptors they use.

    A function that is declared after the worker's start is left out, so that it cannot keep the others from running.
    """

    def __init__(self, app: Declared, chosen: Selection) -> None:
        self._app = app
        self._chosen = chosen

        queues = {each.name for each in chosen.listeners if each.has_tasks}
        callees: list[TaskDefinition | Listener] = [each for each in chosen.listeners if not each.has_tasks]
        callees += [task for task in app.tasks.by_name.values() if queues.intersection(task.queues)]
        self._in_children = [each for each in callees if runs_in_child(each)]
        self._in_worker = [each for each in callees if not runs_in_child(each)]

        self.function_count = len(callees) + len(chosen.services) + len(chosen.routes)
        """The number of tasks, listeners, services and routes that the worker and its children run."""
        self.are_all_in_children = not runs_users_code(app, chosen)
        """Whether the worker itself runs none of the app's functions."""
        self.given_up: dict[Descriptor, str] = {}
        """The dead sockets that the worker has in place of the connections that it gave to a child, with their names.

        They are kept here because a later fork server, which has a new `Inherited`, inherits them too.
        """

    def are_whole_program(self) -> bool:
        """Return whether this process is only a worker, and is not also a web server or a test run."""
        return entry.is_whole_program(self._app)

    def can_be_restarted(self) -> bool:
        """Return whether `oms run` would replace the worker, so that a new import opens the connections again."""
        return entry.is_run_by_command(self._app)

    def used_by_worker(self) -> set[Descriptor]:
        """Return the descriptors that the worker's own functions, its lifespan or its threads may use."""
        callees: list[TaskDefinition | Callee] = [*self._in_worker, *self._chosen.services, *self._chosen.routes]
        code = chain.from_iterable(map(self._code_of, callees))
        return reach.may_use([*code, self._app, self._app.lifespan, *_code_of_threads()])

    def used_by_children(self) -> set[Descriptor]:
        """Return the descriptors that the functions in children may use."""
        return reach.may_use(chain.from_iterable(map(self._code_of, self._in_children)))

    def needed_by_children(self, *, in_every_call: bool) -> Iterator[tuple[str, set[Descriptor]]]:
        """Yield the name of each function that runs in children, and the descriptors without which it would fail."""
        for callee in self._in_children:
            if in_every_call and self._may_recover(callee):
                continue
            yield key_of(callee), reach.relies_on(self._code_of(callee), in_every_call=in_every_call)

    def _may_recover(self, callee: TaskDefinition | Listener) -> bool:
        """Return whether an exception rule may ignore a function's error, or connect again."""
        return any(rule is None or is_handler(rule) for rule in self._rules_of(callee))

    def _rules_of(self, callee: TaskDefinition | Callee) -> list[Rule]:
        return [*self._app.rules.values(), *callee.rules.values()]

    def _code_of(self, callee: TaskDefinition | Callee) -> list[object]:
        """Return a function with all that runs around it: middleware, exception handlers and dependencies."""
        # The app is included because a function may get it as an argument, and find a connection in its `state`.
        code: list[object] = [callee.function, self._app, *self._app.middlewares]
        code += [rule for rule in self._rules_of(callee) if is_handler(rule)]
        if isinstance(callee, Callee):
            code += [*callee.middleware, *self._dependencies_of(callee.signature)]
        return code

    def _dependencies_of(self, function: Signature) -> Iterator[object]:
        for parameter in function.parameters:
            if parameter.depends is not None:
                declared = parameter.depends.dependency
                dependency = self._app.dependency_overrides.get(declared, declared)
                yield dependency
                yield from self._dependencies_of(signature(dependency))


def is_handler(rule: Rule) -> bool:
    """Return whether an exception rule is a function of the app, rather than `Reject`, `Retry` or None."""
    return callable(rule) and rule not in (Reject, Retry)


def _code_of_threads() -> Iterator[object]:
    """Yield the target function and the arguments of each running thread that runs the application's code."""
    for thread in threading.enumerate():
        function = getattr(thread, "_target", None) or thread.run
        if not reach.is_library(getattr(function, "__module__", None)):
            yield function
            yield getattr(thread, "_args", None)
