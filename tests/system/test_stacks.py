"""Looking at the stacks of threads."""

import subprocess
import sys

from tests.waiting import PATIENCE

PROGRAM = """
import gc, threading
from openmessaging.system.stacks import current_frames

gc.freeze()
for allocations in range(1, 30):  # one of these makes a collection due inside the call
    gc.set_threshold(1000)
    gc.collect()
    garbage = [threading.local()]
    garbage.append(garbage)
    del garbage
    gc.set_threshold(allocations)
    assert threading.get_ident() in current_frames()
    assert gc.isenabled()
gc.disable()
assert current_frames() and not gc.isenabled()
"""


def test_a_garbage_collection_at_that_moment_does_not_freeze_the_process():
    subprocess.run([sys.executable, "-c", PROGRAM], timeout=PATIENCE, check=True)
