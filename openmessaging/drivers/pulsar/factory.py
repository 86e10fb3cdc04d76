"""The driver factory for Pulsar."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from openmessaging.drivers.connecting import Servers, flag, requires
from openmessaging.model.access_point import AccessPoint, operation_timeout
from openmessaging.model.errors import bad_argument
from openmessaging.model.spi import Driver, FactoryDefaults
from openmessaging.transport.credentials import check_cleartext, verification_of
from openmessaging.transport.failures import explaining_tls

if TYPE_CHECKING:
    from openmessaging.drivers.pulsar.connection import Address

_ADMIN_PORT_OFFSET = 8080 - 6650
"""The default distance between the broker port and the admin port."""


class PulsarFactory(FactoryDefaults):
    """Opens drivers on Pulsar clusters."""

    async def open(self, access_point: AccessPoint, attributes: dict[str, Any]) -> Driver:
        """Connect to a Pulsar cluster. `docs/how-to/pulsar.md` describes the attributes.

        Raises:
            OMSSecurityException: The login fails (`ErrorKind.UNAUTHORIZED`).
            OMSRuntimeException: The cluster cannot be reached, or pulsar-client is not installed
                (`ErrorKind.CANNOT_CONNECT`). Or an attribute is invalid (`ErrorKind.BAD_ARGUMENT`).
        """
        with requires(access_point, "pulsar-client", "pulsar"):
            from openmessaging.drivers.pulsar.driver import open_driver
            from openmessaging.drivers.pulsar.settings import Settings
        with explaining_tls():
            address = address_of(access_point, attributes)
            return await open_driver(address, Settings.of(attributes), operation_timeout(attributes))


def address_of(access_point: AccessPoint, attributes: dict[str, Any]) -> Address:
    """A cluster's addresses and credentials. It needs pulsar-client. Raises `Code.BAD_PARAMETER`."""
    from openmessaging.drivers.pulsar.connection import Address
    from openmessaging.drivers.pulsar.oauth import Tokens

    servers = Servers.of(access_point, attributes)
    names = ("TLS_AUTHORITY", "TLS_CERTIFICATE", "TLS_KEY")
    authority, certificate, private_key = (str(attributes.get(name) or "") or None for name in names)
    key = servers.key
    if oauth := attributes.get("OAUTH2"):
        key = Tokens(oauth, authority)
        hosts = [host for host, _ in access_point.hosts]
        check_cleartext(hosts, servers.tls, {"ACCOUNT_KEY": key, "ALLOW_CLEARTEXT": attributes.get("ALLOW_CLEARTEXT")})
    addresses = [(f"[{host}]" if ":" in host else host, port) for host, port in access_point.addresses]
    scheme = "https" if servers.tls else "http"
    guessed = [f"{scheme}://{host}:{port + _ADMIN_PORT_OFFSET}" for host, port in addresses]
    return Address(
        brokers=",".join(f"{host}:{port}" for host, port in addresses),
        admin=",".join(_admin_urls(attributes.get("admin")) or guessed),
        tenant=str(attributes.get("tenant") or "public"),
        key=key,
        tls=servers.tls,
        authority=authority,
        certificate=certificate,
        private_key=private_key or certificate,
        allows_cleartext=flag(attributes, "ALLOW_CLEARTEXT", False),
        verification=verification_of(attributes),
    )


def _admin_urls(given: object) -> list[str]:
    """The URLs in the attribute `admin`. As in Pulsar's `http://a:8080,b:8080`, only the first needs its scheme."""
    if not given:
        return []
    if "@" in str(given):
        raise bad_argument("admin holds an account", next_step="Give a token as ACCOUNT_KEY instead", field="admin")
    urls = [url.strip().rstrip("/") for url in str(given).split(",")]
    scheme = urls[0].partition("://")[0]
    if scheme not in ("http", "https"):
        raise bad_argument(f"admin: {given!r}", next_step="Give a URL such as http://HOST:8080", field="admin")
    return [url if "://" in url else f"{scheme}://{url}" for url in urls]
