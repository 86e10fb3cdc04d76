"""The sections `[security]` and `[tls]` of the server's configuration."""

from __future__ import annotations

from typing import Literal

import msgspec


class SecurityConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Authentication settings. Users, roles and tokens are kept in a separate file, see `oms user`."""

    users: str = ""
    """The path of the users file. If empty, `users.json` in the store's directory is used."""
    audit: str = ""
    """The path of the audit log. If empty, audit events go to the logger `openmessaging.audit`."""
    allow_cleartext: bool = False
    """Whether other machines may send passwords and tokens without TLS, for example behind a proxy that ends TLS."""
    jwt_issuer: str = ""
    """The issuer (`iss`) of accepted JWTs, such as `https://login.example.org/`. If empty, JWTs are refused."""
    jwt_audience: str = "openmessaging"
    """The audience (`aud`) of accepted JWTs."""
    jwt_keys: str = ""
    """The issuer's public keys (JWKS): a file, or an https URL (http on this machine). If empty, the URL is looked up
    at the issuer's `/.well-known/openid-configuration`."""
    jwt_user: str = "sub"
    """The claim that names the user. A user with the subject `jwt:NAME` gets its own grants in addition to those of its
    roles."""
    jwt_roles: str = "roles"
    """The claim that lists the roles. Write `a.b` for the field `b` within the claim `a`."""
    jwt_role_names: dict[str, str] = {}
    """Maps each name in the roles claim to a role. Names that are not listed grant nothing."""


class TlsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Certificates, as PEM files. Changed files are read again without closing connections."""

    certificate: str = ""
    """The server's certificate with its intermediate certificates. If empty, TLS is disabled."""
    key: str = ""
    """The private key. If empty, the key is read from the certificate file."""
    client_authority: str = ""
    """The certificate authorities whose client certificates are accepted. A client becomes the user whose subject
    matches."""
    client: Literal["optional", "required"] = "required"
    """Whether clients must present a certificate. It applies only if `client_authority` is set."""
