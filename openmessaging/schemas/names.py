"""Names of subjects: `name`, `namespace://name` or `tenant:namespace://name`."""

from __future__ import annotations

from openmessaging.model.destination import DEFAULT_NAMESPACE as DEFAULT
from openmessaging.model.destination import split_name
from openmessaging.schemas.errors import ErrorCode, RegistryError, refusal

MAX_LENGTH = 1024
"""Characters of each part of a name."""


def subject_of(queue: str, group: str | None = None) -> str:
    """Return the name of the subject for a queue, or for one of its consumer groups.

    Args:
        queue: The name of the queue.
        group: The name of a consumer group, to get the subject of the schema that the group reads with.

    Returns:
        A name such as `orders-value` for a queue, or `orders/kitchen` for a group.
    """
    namespace, name = split_name(queue)
    return join(DEFAULT, namespace, f"{name}-value" if group is None else f"{name}/{group}")


def join(tenant: str, namespace: str, name: str) -> str:
    """The shortest form of a subject's name. Raises RegistryError for an invalid part."""
    for kind, text, banned in (("tenant", tenant, ":"), ("namespace", namespace, ":"), ("subject", name, "://")):
        if not 0 < len(text) <= MAX_LENGTH or not text.isprintable() or banned in text or text in (".", ".."):
            step = f"Use 1 to {MAX_LENGTH} printable characters without `{banned}`"
            raise refusal(ErrorCode.INVALID_SUBJECT, f"{text!r:.80} is not a valid {kind}", step)
    if tenant != DEFAULT:
        return f"{tenant}:{namespace}://{name}"
    return name if namespace == DEFAULT else f"{namespace}://{name}"


def split(subject: str) -> tuple[str, str, str]:
    """The tenant, namespace and name of a subject."""
    scope, qualified, name = subject.partition("://")
    if not qualified:
        return DEFAULT, DEFAULT, subject
    tenant, colon, namespace = scope.rpartition(":")
    return tenant if colon else DEFAULT, namespace, name


def context_of(subject: str) -> tuple[str, str]:
    """Confluent's context in a name such as `:.prod:orders-value`, or else an empty text; and the rest of the name."""
    if not subject.startswith((":.", ":*:")):
        return "", subject
    context, _, rest = subject[1:].partition(":")
    return context, rest


def no_contexts(context: str) -> RegistryError:
    """The error for a request that names a context."""
    step = "Leave it out, and use a namespace (`prod://orders-value`) or a registry of its own instead"
    return refusal(ErrorCode.INVALID_SUBJECT, f"contexts such as {context!r:.80} are not supported", step)


def canonical(subject: str) -> str:
    """A subject's name without a default tenant or namespace. Raises RegistryError if it is invalid."""
    return join(*split(subject))
