"""Large buffers reuse memory instead of getting new pages."""

import platform
import subprocess
import sys

import pytest

PROGRAM = """
from resource import RUSAGE_SELF, getrusage
from openmessaging.system.heap import keep_buffers_on_heap

def fill():
    return len([b"x" * (1 << 20) for _ in range(8)])

keep_buffers_on_heap()
fill()
before = getrusage(RUSAGE_SELF).ru_minflt
for _ in range(20):
    fill()
print(getrusage(RUSAGE_SELF).ru_minflt - before)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="the thresholds are those of glibc")
def test_buffers_that_are_freed_and_made_again_cause_few_page_faults() -> None:
    faults = int(subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, check=True).stdout)
    assert faults < 10_000, "40,000 if each buffer gets new pages"
