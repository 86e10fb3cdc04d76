"""`oms user`: edits the users file, which a server reloads within a second."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import click

from openmessaging.cli.options import (
    confirm,
    default_url,
    duration,
    json_option,
    warn_if_for_root_alone,
    yes_option,
)
from openmessaging.cli.output import as_time, print_json, print_result, print_table
from openmessaging.model.access_point import parse
from openmessaging.model.destination import check_name
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.system.clock import SystemClock

if TYPE_CHECKING:
    from openmessaging.endpoint.security.users import Role, Token, User, Users


@click.group("user")
def command() -> None:
    """Manage the users of a server, and their tokens, roles and permissions.

    A grant is 'ACTIONS RESOURCE'. ACTIONS is * or a comma-separated list of send, receive, browse, look, manage and
    admin. RESOURCE is NAMESPACE://QUEUE, optionally with /GROUP, where * matches any characters; * alone is everything.
    A role is written @ROLE; @admin may do everything. A server applies changes within a second, and stops operations
    that are no longer allowed.
    """


def _where[Function: Callable[..., Any]](function: Function) -> Function:
    """`--store`, `--users` and `--json`."""
    for option in (
        json_option,
        click.option("--users", metavar="FILE", envvar="OMS_SERVE_SECURITY_USERS", help="The users file."),
        click.option(
            "--store",
            metavar="DIR",
            envvar="OMS_SERVE_STORE_PATH",
            help="The store's directory, which holds the users file users.json.",
        ),
    ):
        function = option(function)
    return function


def _path(store: str | None, users: str | None) -> str:
    from openmessaging.model.driver.backup import USERS_FILE

    if users:
        return users
    store = store or default_url()
    return os.path.join((parse(store).path or "") if store.startswith("oms:") else store, USERS_FILE)


@contextmanager
def _changed(store: str | None, users: str | None) -> Iterator[Users]:
    from openmessaging.endpoint.security.users import changing
    from openmessaging.storage.files import failed

    path = _path(store, users)
    try:
        with changing(path) as read:
            yield read
    except OSError as failure:
        raise failed(f"cannot change {path}", failure) from failure
    warn_if_for_root_alone(path)


def _user(users: Users, name: str) -> User:
    found = users.users.get(name)
    if found is None:
        raise error(
            Code.DESTINATION_NOT_FOUND, f"there is no user {name}", next_step="See `oms user list`", field="name"
        )
    return found


@command.command("add")
@click.argument("name")
@click.option("--role", "roles", multiple=True, metavar="ROLE", help="A role; may be given several times.")
@click.option("--grant", "grants", multiple=True, metavar="GRANT", help="A grant; may be given several times.")
@click.option(
    "--subject",
    "subjects",
    multiple=True,
    metavar="SUBJECT",
    help="Subject of the client certificate that signs this user in, such as O=Shop,CN=till 3.",
)
@click.option("--password", is_flag=True, help="Prompt for a password, or read it from standard input.")
@click.option("--no-token", is_flag=True, help="Create no token.")
@_where
def add(
    name: str,
    roles: tuple[str, ...],
    grants: tuple[str, ...],
    subjects: tuple[str, ...],
    password: bool,
    no_token: bool,
    store: str | None,
    users: str | None,
    as_json: bool,
) -> None:
    """Add the user NAME and print its token. It is stored as a hash and cannot be shown again.

    Programs use it as the attribute ACCOUNT_KEY, commands of oms as the environment variable OMS_ACCOUNT_KEY, and
    HTTP clients as `Authorization: Bearer TOKEN`.
    """
    from openmessaging.endpoint.security.passwords import hash_password
    from openmessaging.endpoint.security.users import User

    check_name(name, "user")
    if name.startswith("@"):
        raise bad_argument(f"{name} is a role", next_step=f"Grant it something: oms user grant {name} GRANT")
    hashed = hash_password(_ask_password()) if password else ""
    with _changed(store, users) as read:
        if name in read.users:
            raise bad_argument(f"the user {name} already exists", next_step="See `oms user token` and `oms user grant`")
        user = read.users[name] = User(hashed, [role.removeprefix("@") for role in roles], list(grants), list(subjects))
        token = "" if no_token else _new_token(user, None, (), "")
    print_result({"name": name, "token": token} if token else {"name": name}, token or f"{name} is added", as_json)


@command.command("list")
@_where
def list_users(store: str | None, users: str | None, as_json: bool) -> None:
    """List users and roles with their rights and tokens."""
    from openmessaging.endpoint.security.users import Users, read_users

    read = read_users(_path(store, users)) or Users()
    if as_json:
        print_json({"users": {name: _without_secrets(user) for name, user in read.users.items()}, "roles": read.roles})
        return
    rows: list[tuple[Any, ...]] = []
    for name, user in sorted(read.users.items()):
        rights = [*(f"@{role}" for role in user.roles), *user.grants]
        tokens = [f"{number} until {as_time(each.expires_ms) or 'revoked'}" for number, each in user.tokens.items()]
        how = [*(["password"] if user.password else []), *user.subjects, *tokens]
        rows.append((name + (" (disabled)" if user.disabled else ""), "; ".join(rights), "; ".join(how)))
    rows += [(f"@{name}", "; ".join(role.grants), "") for name, role in sorted(read.roles.items())]
    print_table(("user", "may", "shows"), rows)


@command.command("delete")
@click.argument("name")
@yes_option
@_where
def delete(name: str, yes: bool, store: str | None, users: str | None, as_json: bool) -> None:
    """Delete the user or @ROLE NAME, and close its connections."""
    confirm(f"Delete {name}?", yes)
    with _changed(store, users) as read:
        if name.startswith("@"):
            if read.roles.pop(name[1:], None) is None:
                raise error(
                    Code.DESTINATION_NOT_FOUND,
                    f"there is no role {name}",
                    next_step="See `oms user list`",
                    field="name",
                )
            for user in read.users.values():
                user.roles = [role for role in user.roles if role != name[1:]]
        else:
            _user(read, name)
            del read.users[name]
    print_result({"name": name, "deleted": True}, f"{name} is deleted", as_json)


@command.command("token")
@click.argument("name")
@click.option(
    "--expires",
    type=duration,
    metavar="TIME",
    help="Time after which the token expires, such as 90d or 12h.  [default: never]",
)
@click.option("--grant", "grants", multiple=True, metavar="GRANT", help="Grant that limits the token; may be repeated.")
@click.option("--note", default="", metavar="TEXT", help="A comment that `oms user list` shows with the token.")
@_where
def token(
    name: str,
    expires: float | None,
    grants: tuple[str, ...],
    note: str,
    store: str | None,
    users: str | None,
    as_json: bool,
) -> None:
    """Create another token for the user NAME and print it."""
    with _changed(store, users) as read:
        made = _new_token(_user(read, name), expires, grants, note)
    print_result({"name": name, "token": made}, made, as_json)


@command.command("rotate")
@click.argument("name")
@click.option(
    "--keep",
    type=duration,
    default="1h",
    show_default=True,
    metavar="TIME",
    help="Time for which the old tokens stay valid.",
)
@_where
def rotate(name: str, keep: float, store: str | None, users: str | None, as_json: bool) -> None:
    """Create a new token for the user NAME. The old tokens expire after a grace period, so programs can switch."""
    now_ms = SystemClock().now_ms()
    with _changed(store, users) as read:
        user = _user(read, name)
        ends = now_ms + int(keep * 1000)
        for each in user.tokens.values():
            each.expires_ms = ends if each.expires_ms is None else min(ends, each.expires_ms)
        user.tokens = {number: each for number, each in user.tokens.items() if (each.expires_ms or 0) > now_ms}
        made = _new_token(user, None, (), "")
    print_result({"name": name, "token": made}, made, as_json)


@command.command("password")
@click.argument("name")
@click.option("--none", is_flag=True, help="Remove the password.")
@_where
def password(name: str, none: bool, store: str | None, users: str | None, as_json: bool) -> None:
    """Change the password of the user NAME, and close connections that used the old one."""
    from openmessaging.endpoint.security.passwords import hash_password

    hashed = "" if none else hash_password(_ask_password())
    with _changed(store, users) as read:
        _user(read, name).password = hashed
    print_result({"name": name, "password": not none}, f"{name} has {'no' if none else 'another'} password", as_json)


@command.command("grant")
@click.argument("name")
@click.argument("grants", nargs=-1, required=True, metavar="GRANT...")
@_where
def grant(name: str, grants: tuple[str, ...], store: str | None, users: str | None, as_json: bool) -> None:
    """Add grants to the user or @ROLE NAME. A user can also be given a @ROLE. A role is created by its first grant."""
    from openmessaging.endpoint.security.users import ADMIN, Role

    with _changed(store, users) as read:
        if name == f"@{ADMIN}":
            raise bad_argument("@admin may do everything already")
        grantee: User | Role = read.roles.setdefault(name[1:], Role()) if name.startswith("@") else _user(read, name)
        _change_grants(grantee, grants, lambda held, one: held.append(one) if one not in held else None)
    print_result({"name": name, "granted": list(grants)}, f"{name} may {', '.join(grants)}", as_json)


@command.command("revoke")
@click.argument("name")
@click.argument("what", nargs=-1, required=True, metavar="GRANT|TOKEN...")
@_where
def revoke(name: str, what: tuple[str, ...], store: str | None, users: str | None, as_json: bool) -> None:
    """Remove grants, roles or tokens from the user or @ROLE NAME. Write grants and token ids as `list` shows them."""
    with _changed(store, users) as read:
        grantee = read.roles.get(name[1:]) if name.startswith("@") else _user(read, name)
        if grantee is None:
            raise error(
                Code.DESTINATION_NOT_FOUND, f"there is no role {name}", next_step="See `oms user list`", field="name"
            )
        tokens: dict[str, Token] = getattr(grantee, "tokens", {})
        rest = tuple(one for one in what if tokens.pop(one, None) is None)

        def take(held: list[str], one: str) -> None:
            if one not in held:
                raise error(
                    Code.DESTINATION_NOT_FOUND, f"{name} has no {one}", next_step="See `oms user list`", field="grant"
                )
            held.remove(one)

        _change_grants(grantee, rest, take)
    print_result({"name": name, "revoked": list(what)}, f"{name} has lost {', '.join(what)}", as_json)


@command.command("limit")
@click.argument("name")
@click.option(
    "--messages-per-s", type=click.FloatRange(0, min_open=True), help="Messages that the user may send per second."
)
@click.option("--bytes-per-s", type=click.FloatRange(0, min_open=True), help="Bytes that the user may send per second.")
@click.option("--connections", type=click.IntRange(1), help="Concurrent connections.")
@click.option("--stored-bytes", type=click.IntRange(1), help="Bytes stored in all queues that the user may send to.")
@click.option("--none", is_flag=True, help="Remove all limits first.")
@_where
def limit(name: str, none: bool, store: str | None, users: str | None, as_json: bool, **limits: float | None) -> None:
    """Limit rates, connections and stored bytes of the user NAME, over all its connections."""
    import msgspec

    from openmessaging.endpoint.security.quotas import Quota

    given = {field: value for field, value in limits.items() if value is not None}
    with _changed(store, users) as read:
        user = _user(read, name)
        user.quota = msgspec.structs.replace(Quota() if none else user.quota, **given)
        quota = user.quota
    print_result({"name": name, "quota": quota}, f"{name}: {quota}", as_json)


@command.command("disable")
@click.argument("name")
@click.option("--undo", is_flag=True, help="Enable the user again.")
@_where
def disable(name: str, undo: bool, store: str | None, users: str | None, as_json: bool) -> None:
    """Lock out the user NAME and close its connections. Its rights and tokens are kept."""
    with _changed(store, users) as read:
        _user(read, name).disabled = not undo
    print_result({"name": name, "disabled": not undo}, f"{name} is {'let in again' if undo else 'disabled'}", as_json)


def _change_grants(grantee: User | Role, texts: tuple[str, ...], change: Callable[[list[str], str], Any]) -> None:
    """Change roles for `@ROLE`, grants for all else."""
    roles: list[str] | None = getattr(grantee, "roles", None)
    for text in texts:
        if not text.startswith("@"):
            change(grantee.grants, text)
        elif roles is None:
            raise bad_argument(f"a role cannot have the role {text}", next_step="Give it grants", field="grant")
        else:
            change(roles, text[1:])


def _new_token(user: User, expires: float | None, grants: tuple[str, ...], note: str) -> str:
    from openmessaging.endpoint.security.passwords import generate_token
    from openmessaging.endpoint.security.users import Token

    number, made, kept = generate_token()
    now_ms = SystemClock().now_ms()
    ends = None if expires is None else now_ms + int(expires * 1000)
    user.tokens[number] = Token(kept, now_ms, ends, list(grants) or None, note)
    return made


def _ask_password() -> str:
    from openmessaging.endpoint.security.passwords import MIN_PASSWORD

    if sys.stdin.isatty():
        typed: str = click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True)
    else:
        typed = sys.stdin.readline().rstrip("\n")
    if len(typed) < MIN_PASSWORD:
        raise bad_argument(f"a password has at least {MIN_PASSWORD} characters", field="password")
    return typed


def _without_secrets(user: User) -> dict[str, Any]:
    """A user's record without secrets."""
    tokens = {
        number: {"created_ms": each.created_ms, "expires_ms": each.expires_ms, "grants": each.grants, "note": each.note}
        for number, each in user.tokens.items()
    }
    rest = {"roles": user.roles, "grants": user.grants, "subjects": user.subjects, "quota": user.quota}
    return {**rest, "password": bool(user.password), "disabled": user.disabled, "tokens": tokens}
