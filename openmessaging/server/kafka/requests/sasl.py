"""SaslHandshake and SaslAuthenticate: signing in as one of the server's users.

PLAIN (RFC 4616) takes a password or a token, OAUTHBEARER (RFC 7628) a JWT or a token. SCRAM would need other password
hashes than the users file has. A client whose token expires signs in again on the same connection, as the same user.
"""

from __future__ import annotations

import msgspec

from openmessaging.model.errors import Code, OMSRuntimeException
from openmessaging.model.kafka.errors import Error, KafkaError
from openmessaging.server.kafka import messages as m
from openmessaging.server.kafka.client import Client
from openmessaging.server.kafka.refusals import Hangup, kafka_error

MECHANISMS = ["PLAIN", "OAUTHBEARER"]


async def handshake(client: Client, request: m.SaslHandshakeRequest) -> m.SaslHandshakeResponse:
    """Choose the mechanism."""
    if request.mechanism not in MECHANISMS:
        client.warn(f"sasl.mechanism is {request.mechanism!r}. Set it to {' or '.join(MECHANISMS)}")
        client.is_refused = True
        return m.SaslHandshakeResponse(Error.UNSUPPORTED_SASL_MECHANISM, MECHANISMS)
    client.mechanism, client.sends_bare_token = request.mechanism, client.version == 0
    return m.SaslHandshakeResponse(mechanisms=MECHANISMS)


async def authenticate(client: Client, request: m.SaslAuthenticateRequest) -> m.SaslAuthenticateResponse:
    """Check the token. A failure ends the connection."""
    response = m.SaslAuthenticateResponse()
    with client.reporting(response):
        response.session_lifetime_ms = await _sign_in(client, *_account_and_key(client, request.auth_bytes))
    client.is_refused = bool(response.error_code)
    return response


async def bare_token(client: Client, token: bytes) -> None:
    """Check the token that follows a handshake of version 0. Raises Hangup."""
    client.sends_bare_token = False
    try:
        await _sign_in(client, *_account_and_key(client, token))
    except KafkaError as failure:
        raise Hangup(failure.reason) from None


async def without_sasl(client: Client) -> None:
    """Sign in by the client's certificate, or on a server without users. Raises Hangup."""
    try:
        await _sign_in(client, "", "")
    except KafkaError:
        step = "Set security.protocol to SASL_SSL or SASL_PLAINTEXT, and sasl.mechanism to PLAIN"
        raise Hangup(f"it has neither signed in nor shown a user's certificate. {step}") from None


def _account_and_key(client: Client, token: bytes) -> tuple[str, str]:
    mechanism, client.mechanism = client.mechanism, ""
    text = token.decode(errors="replace")
    if not mechanism:
        raise KafkaError(Error.ILLEGAL_SASL_STATE, "a SASL token came before the handshake")
    if mechanism == "PLAIN":
        acts_as, *given = text.split("\0")
        if len(given) == 2 and acts_as in ("", given[0]):
            return given[0], given[1]
    else:
        for pair in text.split("\x01"):
            scheme, _, key = pair.partition(" ")
            if scheme.lower() == "auth=bearer":
                return "", key.strip()
    raise KafkaError(Error.SASL_AUTHENTICATION_FAILED, f"the token is not one of {mechanism}")


async def _sign_in(client: Client, account: str, key: str) -> int:
    """Sign in, and return for how many ms; 0 if there is no limit."""
    credentials = msgspec.structs.replace(client.credentials, account=account, key=key)
    try:
        identity = await client.node.security.authenticate(credentials)
        if client.identity is not None and client.identity.name != identity.name:
            raise KafkaError(Error.SASL_AUTHENTICATION_FAILED, "a connection cannot change its user")
        client.sign_in(identity)
    except OMSRuntimeException as failure:
        refusal = kafka_error(
            failure.located(f"the user {account!r:.80}") if account else failure, Error.SASL_AUTHENTICATION_FAILED
        )
        # Clients give up after a failed sign-in, but a limit may pass.
        raise (refusal if failure.code == Code.UNAUTHORIZED else Hangup(refusal.reason)) from None
    return 0 if identity.expires_ms is None else max(identity.expires_ms - client.node.now_ms(), 1)
