"""Chooses how children start: as forks, or as new interpreters that import the app and open their own connections."""

from __future__ import annotations

import asyncio
import logging
import sys
from functools import partial
from typing import Any

from openmessaging.app.declare.declared import Declared
from openmessaging.app.run.pool import entry, importing, posix, serving
from openmessaging.app.run.pool.child import Launcher
from openmessaging.app.run.pool.failures import EarlyFailures
from openmessaging.app.run.pool.inherited import Inherited
from openmessaging.app.run.pool.users import ConnectionUsers
from openmessaging.runtime.failures import text_of

logger = logging.getLogger("openmessaging.app")
ADVICE = "Open connections in the app's lifespan or in the job"


class StartMethod:
    """The way to start children that have the app as it is now.

    `state` is the app's from before its lifespan. `users` and `has_sole_child` are as for `Inherited`.
    """

    def __init__(
        self, app: Declared, state: dict[str, Any], users: ConnectionUsers, *, may_fork: bool, has_sole_child: bool
    ) -> None:
        self._app = app
        self._inherited: Inherited | None = None
        self._entry_module = entry.module_of(app)
        self._recipe = b""
        self._is_announced = False
        self._forks = 0
        self._early_failures = EarlyFailures(missing=[])

        self._launchers: list[Launcher] = []
        self._fallback: Launcher | None = None
        """Starts forks if the app turns out not to be importable. It too must be made before the lifespan begins."""

        self.imports = True
        """Whether each child imports the app."""

        if may_fork and sys.platform != "win32":
            inherited = self._inherited = Inherited(users, has_sole_child=has_sole_child)
            self._launchers.append(Launcher(partial(serving.forked, app, state, inherited), inherited.before_fork))

            has_connections = bool(inherited.connections or inherited.databases)
            self.imports = has_connections and self._entry_module is not None
            if self.imports:
                self._fallback = self._launchers[0]

        if self.imports:
            self._launchers.append(_importing_launcher())
        self.launcher = self._launchers[-1]

    def recipe(self) -> bytes:
        """The recipe for `Setup`. It is made for the first child, since the lifespan may set up logging."""
        if not self.imports:
            return b""

        if not self._recipe:
            self._recipe = importing.recipe_of(self._app, self._entry_module)
        return self._recipe

    def before_start(self) -> None:
        """Prepare for the start of a child.

        Before a fork, the worker gives up the connections that the child keeps. Otherwise it logs once why children
        import the app. That comes before the import, because the import may hang.
        """
        if self._inherited is None:
            return

        if not self.imports:
            self._inherited.hand_over()
        elif not self._is_announced:
            self._announce(self._inherited)

    def _announce(self, inherited: Inherited) -> None:
        self._is_announced = True
        text = "each child process imports the app again, because forks would share %s. %s to avoid that"
        logger.warning(text, ", ".join(inherited.connections + inherited.databases), ADVICE)

    def fall_back(self, failure: Exception) -> None:
        """Change to forks after a failed start, unless a child has imported the app before."""
        if self._fallback is None:
            return

        logger.warning("child processes are forked, since one that imports the app fails: %s", text_of(failure))
        self.launcher = self._fallback
        self._fallback = None
        self.imports = False

    def confirm(self) -> None:
        """Keep this method, since a child has started. The first time, log which connections forks lose or share."""
        self._fallback = None
        if self._inherited is None or self.imports:
            return

        self._forks += 1
        if self._forks == 1:
            self._report_forks(self._inherited)
            self._early_failures = EarlyFailures(self._inherited.missed_names(in_first_child=True))
        elif self._forks == 2 and self._inherited.kept_names():
            # The first child's connections have ended with it, so its successes say nothing about later children.
            self._early_failures = EarlyFailures(self._inherited.missed_names(in_first_child=False))

    def record_call(self, *, has_failed: bool) -> None:
        """Record the outcome of a call, and log an error if that makes the worker not ready."""
        if not has_failed:
            self._early_failures.record_success()
        elif self._early_failures.record_failure():
            [problem] = self.problems()
            logger.error("the worker is not ready until a job succeeds: %s. %s", problem, ADVICE)

    def problems(self) -> list[str]:
        """Return the likely reason why every call has failed, if there is one."""
        return self._early_failures.problems()

    def _report_forks(self, inherited: Inherited) -> None:
        if kept := inherited.kept_names():
            text = "only the first child process inherits %s, which the rest of the program must not use. %s"
            logger.warning(text, ", ".join(kept), ADVICE)

        if lost := inherited.lost_names():
            text = "child processes must not share %s, so a job that uses it finds it closed after the fork. %s"
            logger.warning(text, ", ".join(lost), ADVICE)

        if shared := inherited.databases + inherited.socket_pairs:
            text = "child processes inherit %s, which is not safe for two processes to use. %s"
            logger.warning(text, ", ".join(shared), ADVICE)

    async def close(self) -> None:
        """Start no more children, and wait until the last has ended."""
        await asyncio.gather(*(each.close() for each in self._launchers))


def _importing_launcher() -> Launcher:
    if sys.platform == "win32":
        return Launcher(importing.command())
    return Launcher(posix.executing(importing.command()))
