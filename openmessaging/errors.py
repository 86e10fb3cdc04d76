"""Exceptions. All derive from `OMSRuntimeException`, which has a `code` of the standard and a `kind`."""

from openmessaging.model.errors import (
    Code,
    ErrorKind,
    OMSDestinationException,
    OMSMessageFormatException,
    OMSRuntimeException,
    OMSSecurityException,
    OMSTimeOutException,
    OMSTransactionException,
    OMSUnsupportException,
)
from openmessaging.runtime.rpc import OMSRemoteException

__all__ = [
    "Code",
    "ErrorKind",
    "OMSDestinationException",
    "OMSMessageFormatException",
    "OMSRemoteException",
    "OMSRuntimeException",
    "OMSSecurityException",
    "OMSTimeOutException",
    "OMSTransactionException",
    "OMSUnsupportException",
]
