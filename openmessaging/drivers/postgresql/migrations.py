"""The versions of the schema. Version N is the files in `sql/N`, which never change after a release."""

from __future__ import annotations

import re
from collections.abc import Sequence
from importlib.resources import files

from openmessaging.model.errors import bad_argument

VERSION = 2
DEFAULT_SCHEMA = "openmessaging"
COMMAND = "python -m openmessaging.drivers.postgresql"

# One statement, so that it is atomic with or without a transaction around it, and can be run again.
_SCRIPT = """DO $migration$
DECLARE
    _path text = current_setting('search_path');
    _version int = 0;
BEGIN
PERFORM pg_advisory_xact_lock(hashtext('openmessaging'), hashtext('{schema}'));
IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = '{schema}') THEN
    CREATE SCHEMA "{schema}";
ELSIF EXISTS (SELECT FROM pg_tables WHERE schemaname = '{schema}' AND tablename = 'installation') THEN
    _version = (SELECT version FROM "{schema}".installation);
ELSIF EXISTS (SELECT FROM pg_depend WHERE refobjid = '"{schema}"'::regnamespace AND deptype = 'n') THEN
    RAISE 'the schema {schema} is in use for something else' USING ERRCODE = 'O1418', HINT = 'Name an empty or new one';
END IF;
IF _version < {after} THEN
    RAISE 'the schema {schema} is older than version {after}' USING HINT = 'Leave out --after';
END IF;
SET LOCAL search_path = "{schema}", pg_temp;
{steps}
PERFORM set_config('search_path', _path, true);
END $migration$;"""
_GRANT = """
GRANT USAGE ON SCHEMA "{schema}" TO "{role}";
GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA "{schema}" TO "{role}";
GRANT USAGE, SELECT, UPDATE ON ALL SEQUENCES IN SCHEMA "{schema}" TO "{role}";
GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA "{schema}" TO "{role}";"""


def check_schema(name: str) -> str:
    """Return a schema's name, which is the only name that stands in SQL. Raises OMSRuntimeException 1418."""
    if not re.fullmatch("(?!pg_|public$)[a-z_][a-z0-9_]{0,62}", name):
        step = "Name a schema for the queues alone, with up to 63 of a-z, 0-9 and _"
        raise bad_argument(f"schema: {name!r}", next_step=step, field="schema")
    return name


def script(schema: str, after: int = 0, roles: Sequence[str] = ()) -> str:
    """The SQL that brings a schema from version `after` or later to `VERSION`, and lets `roles` use it."""
    steps = []
    for version in range(after + 1, VERSION + 1):
        parts = sorted(files(__package__).joinpath("sql", str(version)).iterdir(), key=lambda part: part.name)
        steps += [f"IF _version < {version} THEN", *(part.read_text("utf-8") for part in parts)]
        steps += [f"UPDATE installation SET version = {version};", "END IF;"]  # noqa: S608 - a number
    grants = "".join(_GRANT.format(schema=schema, role=role.replace('"', '""')) for role in roles)
    return _SCRIPT.format(schema=check_schema(schema), after=after, steps="\n".join(steps)) + grants
