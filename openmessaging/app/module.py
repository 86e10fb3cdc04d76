"""`Module`: a part of an app that is written without importing the app."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from openmessaging.app.declare.declared import Declared
from openmessaging.app.declare.decorators import Declarations
from openmessaging.app.sender import Connection
from openmessaging.model.arguments.other_words import explains_attributes
from openmessaging.model.errors import Code, error
from openmessaging.model.formats.codec import Codec

if TYPE_CHECKING:
    from openmessaging.app.application import App


@explains_attributes("app")
class Module(Declarations):
    """A part of an app, which declares tasks and listeners without importing the app.

    ```python
    mails = oms.jobs.Module()  # in mails.py

    @mails.task
    def welcome(user_id: int) -> None: ...

    app.include(mails)  # in the app's file
    ```

    A module has the app's methods for declaring, sending and looking up jobs. Its declarations are checked when an app
    includes it, and they take that app's group, codec, middleware and exception rules.

    Calls such as `enqueue` and `send` go through the app that included the module last. Until an app has included it,
    they raise `OMSRuntimeException` (`ErrorKind.UNAVAILABLE`).
    """

    def __init__(self) -> None:
        self._declarations: list[Callable[[Declared], object]] = []
        self._apps: list[App] = []

    @property
    def codec(self) -> Codec:  # type: ignore[override] # an app's can be set
        """The codec of the app that includes this module."""
        return self._app.codec

    @property
    def _app(self) -> App:
        if not self._apps:
            step = "Call app.include(module), and have this process import the file that does so when it starts"
            raise error(Code.SERVICE_NOT_AVAILABLE, "no app includes this module", next_step=step)
        return self._apps[-1]

    def _join(self, app: App) -> None:
        before, self._apps = self._apps, [*(each for each in self._apps if each is not app), app]
        try:
            for declaration in self._declarations if app not in before else ():
                declaration(app)
        except BaseException:
            self._apps = before
            raise

    def _declare(self, declaration: Callable[[Declared], object]) -> None:
        for app in self._apps:
            declaration(app)
        self._declarations.append(declaration)

    def _connection(self, *, reopen: bool = False) -> Connection:
        return self._app._connection(reopen=reopen)

    def _own_loop(self) -> asyncio.AbstractEventLoop | None:
        return self._app._own_loop()

    def _declared(self) -> Declared:
        return self._app
