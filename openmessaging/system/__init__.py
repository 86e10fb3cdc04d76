"""Operating system services: clock and disk interfaces with their real implementations.

Higher layers use these interfaces, so that tests can substitute simulated ones.
"""

from openmessaging.system.clock import Clock, SystemClock
from openmessaging.system.disk import Disk, File, SystemDisk
from openmessaging.system.logs import create_shared_loggers as _create_shared_loggers

__all__ = ["Clock", "Disk", "File", "SystemClock", "SystemDisk"]

_create_shared_loggers()  # Here, since every layer that logs imports this package.
