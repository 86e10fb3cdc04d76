"""The dashboard as a part of your own web site, behind that site's login."""

from openmessaging.dashboard.mount import Dashboard

__all__ = ["Dashboard"]
