"""For tests of applications: the real engine in memory, on a clock that the test moves."""

from openmessaging.testing.app import Call, TestApp
from openmessaging.testing.sync_app import SyncTestApp

__all__ = ["Call", "SyncTestApp", "TestApp"]
