"""The versions of the schema. Version N is the files in `sql/N`, which never change after a release."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from importlib.resources import files

from openmessaging.model.errors import bad_argument

VERSION = 3
MIN_CLIENT_VERSION = 2
"""The version that clients must know once an upgrade is finished."""
DEFAULT_SCHEMA = "openmessaging"
COMMAND = "python -m openmessaging.drivers.postgresql"

_GRANT = """
GRANT USAGE ON SCHEMA "{schema}" TO "{role}";
GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA "{schema}" TO "{role}";
GRANT USAGE, SELECT, UPDATE ON ALL SEQUENCES IN SCHEMA "{schema}" TO "{role}";
GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA "{schema}" TO "{role}";"""


def check_schema(name: str) -> str:
    """Return a schema's name, which is the only name that stands in SQL. Raises `Code.BAD_PARAMETER`."""
    if not re.fullmatch("(?!pg_|public$)[a-z_][a-z0-9_]{0,62}", name):
        step = "Use a separate schema for the queues, named with up to 63 characters from a-z, 0-9 and _"
        raise bad_argument(f"schema: {name!r}", next_step=step, field="schema")
    return name


def ask_the_owner(schema: str, role: str) -> str:
    """Return the next step for a role that may not create, upgrade or use a schema."""
    return f"Have the owner run what `{COMMAND} --schema {schema} --grant {shlex.quote(role)}` prints"


def script(schema: str, after: int = 0, roles: Sequence[str] = ()) -> str:
    """Return the SQL that brings a schema from version `after` or later to `VERSION`, and lets `roles` use it."""
    check_schema(schema)
    folder = files(__package__).joinpath("sql")

    steps = []
    for version in range(after + 1, VERSION + 1):
        parts = sorted(folder.joinpath(str(version)).iterdir(), key=lambda part: part.name)
        steps += [f"IF _version < {version} THEN", *(part.read_text("utf-8") for part in parts), "END IF;"]

    template = folder.joinpath("migration.sql").read_text("utf-8").rstrip()
    migration = template.format(schema=schema, after=after, version=VERSION, steps="\n".join(steps))
    grants = "".join(_GRANT.format(schema=schema, role=role.replace('"', '""')) for role in roles)
    return migration + grants
