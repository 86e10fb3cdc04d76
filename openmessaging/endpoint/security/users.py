"""The JSON file of users, roles and tokens. `oms user` writes it, and a server reloads it when it changes.

Writers hold a lock file and replace it atomically. By default it is in the store's directory, so that permissions stay
with the messages they protect.
"""

from __future__ import annotations

import contextlib
import hmac
import os
import sys
from collections.abc import Iterator

import msgspec

from openmessaging.endpoint.security.grants import Grant, parse_grant
from openmessaging.endpoint.security.passwords import hash_token
from openmessaging.endpoint.security.quotas import Quota
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.system import SystemDisk, ownership
from openmessaging.system.files import lock

VERSION = 1
ADMIN = "admin"
"""The built-in role with all permissions."""


class Token(msgspec.Struct, omit_defaults=True):
    """A token of a user; the token itself is not kept."""

    hash: str
    created_ms: int
    expires_ms: int | None = None
    grants: list[str] | None = None
    """The permissions it is limited to; None: all of its user's."""
    note: str = ""

    def scope(self) -> list[Grant] | None:
        """Return `grants`, parsed."""
        return None if self.grants is None else [parse_grant(text) for text in self.grants]


class User(msgspec.Struct, omit_defaults=True):
    """A user."""

    password: str = ""
    """The password hash; empty if the user has no password."""
    roles: list[str] = []
    grants: list[str] = []
    subjects: list[str] = []
    """Certificate subjects such as `O=Shop,CN=alice`, and `jwt:NAME`. `CN=<user name>` always matches."""
    quota: Quota = Quota()
    tokens: dict[str, Token] = {}
    disabled: bool = False

    def has_subject(self, name: str, subject: str) -> bool:
        """Whether a certificate's subject is this user's; `name` is the user's."""
        return subject == f"CN={name}" or subject in self.subjects


class Role(msgspec.Struct, omit_defaults=True):
    """A named set of grants."""

    grants: list[str] = []


class Users(msgspec.Struct):
    """The contents of the users file."""

    version: int = VERSION
    users: dict[str, User] = {}
    roles: dict[str, Role] = {}

    def grants_of(self, user: User, roles: list[str] | None = None) -> list[Grant]:
        """Return a user's grants, including those of its roles."""
        texts = list(user.grants)
        for name in user.roles if roles is None else roles:
            texts += ["* *"] if name == ADMIN else self.roles[name].grants if name in self.roles else []
        return [parse_grant(text) for text in texts]

    def by_token(self, number: str, key: str, account: str) -> tuple[str, User, Token]:
        """Find a token's user, who must match `account` if given. Raises OMSSecurityException (`Code.UNAUTHORIZED`)."""
        for name, user in self.users.items():
            token = user.tokens.get(number)
            if token is not None and account in ("", name) and hmac.compare_digest(token.hash, hash_token(key)):
                return name, user, token
        raise error(Code.UNAUTHORIZED, "no such token")

    def by_subject(self, subject: str, account: str) -> tuple[str, User]:
        """Find a certificate's user, who must match `account` if given.

        Raises OMSSecurityException (`Code.UNAUTHORIZED`).
        """
        for name, user in self.users.items():
            if user.has_subject(name, subject) and account in ("", name):
                return name, user
        raise error(Code.UNAUTHORIZED, f"no user has the subject {subject}")

    def of_claim(self, named: str) -> tuple[str, User]:
        """Find a JWT's user. If there is none, return a user `jwt:NAME` without grants."""
        found = ((name, user) for name, user in self.users.items() if f"jwt:{named}" in user.subjects)
        return next(found, (f"jwt:{named}", User()))

    def check(self) -> None:
        """Raise OMSRuntimeException (`Code.BAD_PARAMETER`) for an invalid grant or an unknown role."""
        for role in self.roles.values():
            _check_grants(role.grants)
        for name, user in self.users.items():
            _check_grants(user.grants)
            for token in user.tokens.values():
                _check_grants(token.grants or [])
            for wanted in user.roles:
                if wanted != ADMIN and wanted not in self.roles:
                    step = f"Make it: oms user grant @{wanted} 'send sales://*'"
                    raise bad_argument(f"{name} has the role {wanted}, which does not exist", next_step=step)


def _check_grants(grants: list[str]) -> None:
    for text in grants:
        parse_grant(text)


def read_users(path: str) -> Users | None:
    """Read the users file, or return None if it does not exist.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if it is unreadable, from a newer version, or writable by other
    users.
    """
    try:
        with open(path, "rb", opener=ownership.open_file) as file:
            mode = os.fstat(file.fileno()).st_mode
            data = file.read()
    except FileNotFoundError:
        return None
    except OSError as failure:
        raise bad_argument(f"{path}: {failure.strerror}", field="users") from failure
    if mode & 0o022 and sys.platform != "win32":
        raise bad_argument(f"{path} can be written by users other than its owner", next_step=f"chmod 600 {path}")
    try:
        users = msgspec.json.decode(data, type=Users)
    except (msgspec.DecodeError, UnicodeDecodeError) as failure:
        raise bad_argument(f"{path}: {failure}", next_step="Change it only with `oms user`", field="users") from failure
    if users.version > VERSION:
        raise bad_argument(f"{path} was written by a newer version ({users.version})", next_step="Upgrade")
    users.check()
    return users


def write_users(path: str, users: Users) -> None:
    """Replace the file. Who could read it still can; a new one is for its owner alone.

    Raises OMSRuntimeException as `Users.check`, `Code.BAD_PARAMETER` for a value that could not be read back, and
    OSError.
    """
    users.check()
    try:
        data = msgspec.json.encode(users)
        msgspec.json.decode(data, type=Users)
    except (msgspec.MsgspecError, TypeError, UnicodeError) as cause:
        step = "Correct that value; the file is unchanged"
        raise bad_argument(f"the users cannot be stored: {cause}", next_step=step, field="users") from cause
    new = f"{path}.new"
    with contextlib.suppress(FileNotFoundError):
        ownership.remove(new)
    try:
        with open(new, "xb", opener=ownership.open_file) as file:
            ownership.keep_readers(file.fileno(), path)
            file.write(msgspec.json.format(data, indent=1) + b"\n")
            file.flush()
            os.fsync(file)
        ownership.replace(new, path)
    except OSError:
        with contextlib.suppress(OSError):
            ownership.remove(new)
        raise
    SystemDisk().sync_directory(os.path.dirname(path) or ".")


@contextlib.contextmanager
def changing(path: str) -> Iterator[Users]:
    """Lock the users file and yield its contents. Changes are written unless the block raises. Raises OSError."""
    path = ownership.target_of(path)  # a server may know the file by that name
    ownership.make_directories(directory := os.path.dirname(path) or ".")
    if not os.path.exists(path):
        ownership.check_own(directory)
    descriptor = ownership.open_file(f"{path}.lock", os.O_RDWR | os.O_CREAT)
    try:
        lock(descriptor, wait=True)
        users = read_users(path) or Users()
        yield users
        write_users(path, users)
    finally:
        os.close(descriptor)
