"""The driver factory for Redis."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from openmessaging.drivers.connecting import Servers, default_partitions, requires
from openmessaging.model.access_point import AccessPoint, operation_timeout
from openmessaging.model.errors import Code, bad_argument, error
from openmessaging.model.spi import Driver, FactoryDefaults
from openmessaging.transport.credentials import check_cleartext, key_of, wants_tls
from openmessaging.transport.failures import next_step


class RedisFactory(FactoryDefaults):
    """Opens drivers on Redis and Valkey: one server, Sentinels, or a cluster."""

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Driver:
        """Connect. Attributes: those of `openmessaging/transport/credentials.py`; `auto_create` (default True: create a
        queue on first use); `partitions` (1, for auto-created queues); `database` (0); `wait_replicas` (the replicas
        that must have a write; default: those in sync); for Sentinels `master_name` (needed if they watch several),
        `sentinel_account` and `SENTINEL_PASSWORD` (if they have a login of their own).

        Raises `Code.CANNOT_BUILD_AN_ACCESS_POINT` if redis-py is missing, no master is reachable, or the server is too
        old; `Code.UNAUTHORIZED` if the login fails; `Code.BAD_PARAMETER` for a wrong attribute.
        """
        with requires(access_point, "redis-py", "redis"):
            from openmessaging.drivers.redis.driver import open_driver
            from openmessaging.drivers.redis.node import ConnectionLost, Dialer
            from openmessaging.drivers.redis.topology import discover
        servers = Servers.of(access_point, attributes)
        partitions = default_partitions(attributes)
        database, wait_replicas = _number(attributes, "database") or 0, _number(attributes, "wait_replicas")
        master_name, account = (attributes.get(name) for name in ("master_name", "sentinel_account"))
        login = {
            "ACCOUNT_KEY": attributes.get("SENTINEL_PASSWORD"),
            "ALLOW_CLEARTEXT": attributes.get("ALLOW_CLEARTEXT"),
        }
        dialer = Dialer(servers, lambda host: check_cleartext([host], servers.tls, attributes), database)
        sentinels = None
        if account or login["ACCOUNT_KEY"]:
            theirs = msgspec.structs.replace(servers, user=str(account or ""), key=key_of(login))
            sentinels = Dialer(theirs, lambda host: check_cleartext([host], servers.tls, login))
        try:
            topology = await discover(dialer, sentinels, None if master_name is None else str(master_name))
            topology.retries.timeout = operation_timeout(attributes)
            # mypy takes a cached property, such as `job_table`, for one that cannot be set.
            return await open_driver(topology, wait_replicas, partitions)  # type: ignore[return-value]
        except ConnectionLost as lost:
            step = next_step(lost, lost.next_step)
            has_hung_up = "reset by peer" in str(lost) or "closed by server" in str(lost)
            if has_hung_up and not wants_tls(attributes):
                step = "The server has closed the connection. If it uses TLS, write rediss://"
            raise error(Code.CANNOT_BUILD_AN_ACCESS_POINT, f"{access_point.url}: {lost}", next_step=step) from lost


def _number(attributes: Mapping[str, Any], name: str) -> int | None:
    given = attributes.get(name)
    if given is not None and not (str(given).isascii() and str(given).isdecimal() and len(str(given)) < 10):
        raise bad_argument(f"{name}: {given!r}", next_step="Give a whole number, 0 or more", field=name)
    return None if given is None else int(given)


driver = RedisFactory()
"""The driver's entry point."""
