"""Authentication, authorization, quotas and the audit log.

`Security.authenticate` identifies a client, and `Security.guard` gives it a driver that enforces its permissions. See
docs/design/security.md.
"""

from openmessaging.serving.security.config import SecurityConfig, TlsConfig
from openmessaging.serving.security.grants import Action
from openmessaging.serving.security.identity import Credentials, Identity
from openmessaging.serving.security.quotas import Quota
from openmessaging.serving.security.security import Security

__all__ = ["Action", "Credentials", "Identity", "Quota", "Security", "SecurityConfig", "TlsConfig"]
