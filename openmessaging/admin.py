"""Administration: the resource manager, and its descriptions of namespaces, queues, groups and schedules."""

from openmessaging.model.driver.accounting import Backlog, DropReason, MessageCounts, NamespaceInfo
from openmessaging.model.driver.replay import CopyInfo
from openmessaging.model.driver.schedule import ScheduleInfo
from openmessaging.model.spi import DelayedInfo, GroupConfig, GroupInfo, QueueInfo
from openmessaging.runtime.aio.admin.resources import Extension, ResourceManager
from openmessaging.runtime.result import QueueMetaData, RedriveReport

__all__ = [
    "Backlog",
    "CopyInfo",
    "DelayedInfo",
    "DropReason",
    "Extension",
    "GroupConfig",
    "GroupInfo",
    "MessageCounts",
    "NamespaceInfo",
    "QueueInfo",
    "QueueMetaData",
    "RedriveReport",
    "ResourceManager",
    "ScheduleInfo",
]
