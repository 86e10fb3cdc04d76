"""Ed25519 keys in PEM files, as OpenSSL writes them."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from openmessaging.model.errors import bad_argument
from openmessaging.system import ownership

try:
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
    from cryptography.hazmat.primitives import serialization
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
except ImportError as missing:
    _STEP = 'Install it: pip install "openmessaging[proofs]"'
    raise bad_argument("proofs need the package cryptography", next_step=_STEP) from missing

__all__ = ["Ed25519PrivateKey", "Ed25519PublicKey", "create", "is_signed", "read_private", "read_public"]


def create(path: str) -> str:
    """Write a new private key, which only its owner can read, and its public key.

    Args:
        path: The file for the private key. The public key goes to the same path with `.pub` added.

    Returns:
        The path of the public key.

    Raises:
        OMSRuntimeException: One of the files exists or cannot be written (`ErrorKind.BAD_ARGUMENT`).
    """
    key, pem, public = Ed25519PrivateKey.generate(), serialization.Encoding.PEM, f"{path}.pub"
    files = (
        (path, 0o600, key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())),
        (public, 0o644, key.public_key().public_bytes(pem, serialization.PublicFormat.SubjectPublicKeyInfo)),
    )
    if taken := next(filter(os.path.lexists, (path, public)), None):
        raise bad_argument(f"{taken} exists, and a key is never overwritten", next_step="Choose another name")
    for name, mode, data in files:
        try:
            with os.fdopen(
                ownership.open_file(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb", buffering=0
            ) as file:
                file.write(data)
                os.fsync(file)
        except OSError as failure:
            raise bad_argument(f"cannot write {name}: {failure.strerror}", next_step="Check the path") from failure
    return public


def read_private(path: str) -> Ed25519PrivateKey:
    """Read an unencrypted Ed25519 private key from a PEM file.

    Raises:
        OMSRuntimeException: The file cannot be read, or holds no such key (`ErrorKind.BAD_ARGUMENT`).
    """
    key = _read(path, lambda data: serialization.load_pem_private_key(data, None))
    if not isinstance(key, Ed25519PrivateKey):
        reason = f"{path} is not an unencrypted Ed25519 private key in PEM"
        raise bad_argument(reason, next_step="Create one with `oms ledger keygen`")
    return key


def read_public(path: str) -> Ed25519PublicKey:
    """Read an Ed25519 public key from a PEM file.

    Raises:
        OMSRuntimeException: The file cannot be read, or holds no such key (`ErrorKind.BAD_ARGUMENT`).
    """
    key = _read(path, serialization.load_pem_public_key)
    if not isinstance(key, Ed25519PublicKey):
        step = "Use the .pub file that `oms ledger keygen` wrote"
        raise bad_argument(f"{path} is not an Ed25519 public key in PEM", next_step=step)
    return key


def is_signed(key: Ed25519PublicKey, data: bytes, signature: bytes) -> bool:
    """Return whether `signature` is a valid signature of `data` for this key."""
    try:
        key.verify(signature, data)
    except InvalidSignature:
        return False
    return True


def _read[Key](path: str, parse: Callable[[bytes], Key]) -> Key | None:
    try:
        with ownership.explained(path):
            data = Path(path).read_bytes()
    except OSError as failure:
        step = "Check the path; `oms ledger keygen` creates a pair of keys"
        raise bad_argument(f"cannot read the key {path}: {failure.strerror}", next_step=step) from failure
    with suppress(ValueError, TypeError, UnsupportedAlgorithm):
        return parse(data)
    return None
