"""Finds the secrets in the JSON of a job's values, and masks them for display.

A value is stored in clear, with the paths of its secrets beside it. Workers that know nothing of these still read it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from openmessaging.model.formats.secrets import MASK, secrets_in
from openmessaging.model.jobs.call import SecretPaths
from openmessaging.tasks.arguments import values

WHOLE_VALUE: SecretPaths = [[]]
_MAX_SECRETS = 64
_MAX_PATH_BYTES = 512
"""The paths of a result are stored in a property, whose size is limited."""


def find_secrets(value: Any, data: bytes) -> SecretPaths:
    """Return the paths of a value's secrets in `data`, its JSON. In doubt, the whole value counts as secret.

    Secrets are found by their content, because aliases and serializers can give the JSON another shape.
    """
    secrets = secrets_in(value)
    if not secrets:
        return []
    if len(secrets) > _MAX_SECRETS:
        return WHOLE_VALUE

    document = msgspec.json.decode(data)
    paths: SecretPaths = []
    for secret in secrets:
        try:
            found = list(_paths_to(msgspec.json.decode(values.write(secret)), document, []))
        except TypeError:  # Only its model can write it.
            found = []
        if not found:
            return WHOLE_VALUE
        paths += [path for path in found if path not in paths]
    return limited(paths)


def limited(paths: SecretPaths) -> SecretPaths:
    """Return the paths, or that of the whole value if they are too long to be stored."""
    if len(msgspec.json.encode(paths)) > _MAX_PATH_BYTES:
        return WHOLE_VALUE
    return paths


def _paths_to(content: Any, node: Any, path: list[str | int]) -> Iterator[list[str | int]]:
    if node == content:
        yield path
    elif isinstance(node, dict):
        for name, child in node.items():
            yield from _paths_to(content, child, [*path, name])
    elif isinstance(node, list):
        for index, child in enumerate(node):
            yield from _paths_to(content, child, [*path, index])


def read_masked(data: bytes | msgspec.Raw, paths: SecretPaths) -> Any:
    """Decode a value as `values.read` does, with masks for its secrets. If a path does not fit, all is masked."""
    if [] in paths:
        return MASK

    try:
        document = msgspec.json.decode(data)
        for *parents, last in paths:
            node = document
            for step in parents:
                node = node[step]
            node[last] = MASK
        return values.read(msgspec.json.encode(document))
    except LookupError, TypeError, ValueError:
        return MASK


def without_secrets(value: Any) -> Any:
    """Return a value as it is if it has no secrets, and otherwise its data with masks. Raises TypeError."""
    if not secrets_in(value):
        return value

    data = values.write(value)
    return read_masked(data, find_secrets(value, data))
