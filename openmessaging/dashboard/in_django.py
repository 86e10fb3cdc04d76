"""The dashboard's adapter for Django. Its view blocks, and under ASGI Django runs it in a thread."""

from __future__ import annotations

import sys
from collections.abc import Awaitable
from inspect import isawaitable

from asgiref.sync import async_to_sync
from django.http import HttpRequest, HttpResponse
from django.urls import URLPattern, path
from django.views.decorators.csrf import csrf_exempt

from openmessaging.dashboard.gateway import (
    Check,
    Gateway,
    Reply,
    Visitor,
    is_allowed,
    is_read_only,
    new_request,
    refusal,
)
from openmessaging.server.client_app import SAFE_METHODS

_PAGES = ("", "ui", "ui/")


def url_patterns(gateway: Gateway) -> list[URLPattern]:
    """Return the patterns for everything below the prefix."""

    def dashboard(request: HttpRequest, rest: str = "") -> HttpResponse:
        if not is_allowed(_ask(gateway.allow, request)):
            return _turn_away(request, rest)

        _discover_tasks(gateway)
        read_only = is_read_only(_ask(gateway.read_only, request))
        headers = {**request.headers, "Host": request.get_host()}
        query = request.META.get("QUERY_STRING", "")
        forwarded = new_request(request.method or "", rest, query, headers, request.body, _visitor(gateway, request))
        return _response(gateway.respond_sync(forwarded, read_only))

    view = csrf_exempt(dashboard)  # The gateway checks where each request comes from, and needs no token for that.
    return [path("", view, name="index"), path("<path:rest>", view)]


def _discover_tasks(gateway: Gateway) -> None:
    """Declare all tasks of `django.tasks`, as a worker does. They tell the dashboard which queues are the app's."""
    # The module needs `django.tasks`, which older versions of Django lack. It is loaded if the project uses it.
    registry = sys.modules.get("openmessaging.django.registry")
    if registry is not None:
        registry.discover_tasks_of(gateway.app)


def _visitor(gateway: Gateway, request: HttpRequest) -> Visitor:
    name = None if request.method in SAFE_METHODS else _ask(gateway.visitor or _user_name, request)
    return Visitor(name, request.META.get("REMOTE_ADDR"))


def _user_name(request: HttpRequest) -> str | None:
    if hasattr(request, "user") and request.user.is_authenticated:
        return str(request.user.get_username())
    return None


def _ask(check: Check, request: HttpRequest) -> object:
    answer = check(request)
    return async_to_sync(_awaited)(answer) if isawaitable(answer) else answer


async def _awaited(answer: Awaitable[object]) -> object:
    return await answer


def _turn_away(request: HttpRequest, rest: str) -> HttpResponse:
    is_anonymous = hasattr(request, "user") and not request.user.is_authenticated
    if is_anonymous and rest in _PAGES:
        from django.contrib.auth.views import redirect_to_login  # A site without that app cannot import it.

        return redirect_to_login(request.get_full_path())
    return _response(refusal())


def _response(reply: Reply) -> HttpResponse:
    return HttpResponse(reply.body, status=reply.status, headers=reply.headers)
