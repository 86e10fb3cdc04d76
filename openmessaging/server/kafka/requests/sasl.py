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

    client.mechanism = request.mechanism
    client.sends_bare_token = client.version == 0  # Version 0 predates SaslAuthenticate.
    return m.SaslHandshakeResponse(mechanisms=MECHANISMS)


async def authenticate(client: Client, request: m.SaslAuthenticateRequest) -> m.SaslAuthenticateResponse:
    """Check the token. A failure ends the connection."""
    response = m.SaslAuthenticateResponse()
    with client.reporting(response):
        response.session_lifetime_ms = await _sign_in_with_token(client, request.auth_bytes)
    client.is_refused = bool(response.error_code)
    return response


async def bare_token(client: Client, token: bytes) -> None:
    """Check the token that follows a handshake of version 0. Raises Hangup."""
    client.sends_bare_token = False
    try:
        await _sign_in_with_token(client, token)
    except KafkaError as failure:
        raise Hangup(failure.reason) from None


async def without_sasl(client: Client) -> None:
    """Sign in by the client's certificate, or on a server without users. Raises Hangup."""
    try:
        await _sign_in(client, "", "")
    except KafkaError:
        step = "Set security.protocol to SASL_SSL or SASL_PLAINTEXT, and sasl.mechanism to PLAIN"
        raise Hangup(f"it has neither signed in nor shown a user's certificate. {step}") from None


async def _sign_in_with_token(client: Client, token: bytes) -> int:
    """Sign in with a token of the mechanism that the handshake chose. Returns what `_sign_in` does."""
    mechanism = client.mechanism
    if not mechanism:
        raise KafkaError(Error.ILLEGAL_SASL_STATE, "a SASL token came before the handshake")
    client.mechanism = ""  # A handshake allows one attempt.

    account, key = _parse_token(mechanism, token)
    return await _sign_in(client, account, key)


def _parse_token(mechanism: str, token: bytes) -> tuple[str, str]:
    """Return the account and the key in a SASL token. The account is empty for a bearer token."""
    text = token.decode(errors="replace")
    if mechanism == "PLAIN":
        # The format is "<user to act as>\0<account>\0<key>". The first field may be empty.
        fields = text.split("\0")
        if len(fields) == 3:
            acts_as, account, key = fields
            if acts_as in ("", account):  # Nobody may act as another user.
                return account, key
    else:
        # The format is "n,,\x01auth=Bearer <key>\x01\x01", possibly with further name=value pairs.
        for pair in text.split("\x01"):
            scheme, _, key = pair.partition(" ")
            if scheme.lower() == "auth=bearer":
                return "", key.strip()

    raise KafkaError(Error.SASL_AUTHENTICATION_FAILED, f"the token is not one of {mechanism}")


async def _sign_in(client: Client, account: str, key: str) -> int:
    """Sign in, and return the session's lifetime in milliseconds, or 0 if it never expires."""
    credentials = msgspec.structs.replace(client.credentials, account=account, key=key)
    try:
        identity = await client.node.security.authenticate(credentials)
        if client.identity is not None and client.identity.name != identity.name:
            raise KafkaError(Error.SASL_AUTHENTICATION_FAILED, "a connection cannot change its user")
        client.sign_in(identity)
    except OMSRuntimeException as failure:
        raise _sign_in_error(failure, account) from None

    if identity.expires_ms is None:
        return 0

    remaining_ms = identity.expires_ms - client.node.now_ms()
    return max(remaining_ms, 1)  # A session that has just expired must not report 0, which means "never".


def _sign_in_error(failure: OMSRuntimeException, account: str) -> KafkaError | Hangup:
    """Return the exception with which to refuse a sign-in."""
    has_wrong_credentials = failure.code == Code.UNAUTHORIZED
    if account:
        failure = failure.located(f"the user {account!r:.80}")

    refusal = kafka_error(failure, Error.SASL_AUTHENTICATION_FAILED)
    if has_wrong_credentials:
        return refusal

    # Throttling and a full connection quota are temporary. Clients give up after an authentication error, but they
    # try again after a closed connection.
    return Hangup(refusal.reason)
