"""`Dashboard`: what a site mounts. A framework is imported only when it is used."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from openmessaging.app.application import App
from openmessaging.dashboard.gateway import Gateway
from openmessaging.model.errors import bad_argument


class Dashboard:
    """The dashboard of an app's jobs, to mount in a FastAPI, Starlette or Django site.

    ```python
    dashboard = Dashboard(app, allow=lambda request: request.user.is_staff)
    urlpatterns = [path("jobs/", dashboard.urls)]  # In FastAPI: site.mount("/jobs", dashboard)
    ```

    The dashboard uses the app's connection. It shows the jobs, groups and schedules of the app's own queues, as far as
    this process has imported the tasks and listeners that declare them. It refuses cross-site requests.

    Args:
        app: The app whose jobs are shown. It does not need to run in this process.
        allow: A function that gets the framework's request, and returns True to let it in. It is called for every
            request, may be async, and may raise the framework's own exceptions. A true value other than True is refused
            as a mistake.
        read_only: Whether changes are refused and their buttons hidden. Give a function to decide that for each
            request. Default: False.
        visitor: A function that gets the request of a change, and returns the visitor's name or id for the logger
            `openmessaging.audit`. It may be async. Default: the name of the framework's `request.user`.

    Raises:
        OMSRuntimeException: An argument has the wrong type (`ErrorKind.BAD_ARGUMENT`).
    """

    def __init__(
        self,
        app: App,
        *,
        allow: Callable[[Any], bool | Awaitable[bool]],
        read_only: bool | Callable[[Any], bool | Awaitable[bool]] = False,
        visitor: Callable[[Any], object] | None = None,
    ) -> None:
        if not isinstance(app, App):
            step = 'Give your oms.App. With django.tasks, that is task_backends["default"].app'
            raise bad_argument(f"app must be an oms.App, not {type(app).__name__}", next_step=step, field="app")
        if not callable(allow):
            step = "Write allow=lambda request: request.user.is_staff"
            raise bad_argument("allow must be a function", next_step=step, field="allow")
        if not callable(read_only) and not isinstance(read_only, bool):
            step = "Give True, False, or a function of the request"
            raise bad_argument(f"invalid read_only: {read_only!r}", next_step=step, field="read_only")
        if visitor is not None and not callable(visitor):
            step = 'Write visitor=lambda request: request.session["user"]'
            raise bad_argument("visitor must be a function", next_step=step, field="visitor")

        self._gateway = Gateway(app, allow, read_only if callable(read_only) else lambda _: read_only, visitor)

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Answer a request as an ASGI application inside Starlette or FastAPI."""
        from openmessaging.dashboard.in_starlette import serve

        await serve(self._gateway, scope, receive, send)

    @property
    def urls(self) -> tuple[list[Any], str, str]:
        """The URLs for Django's `path`, under WSGI or ASGI. `reverse("oms-dashboard:index")` gives the address."""
        from openmessaging.dashboard.in_django import url_patterns

        return url_patterns(self._gateway), "oms-dashboard", "oms-dashboard"
