import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
ALONE = ["unshare", "--map-root-user", "--net"]


@pytest.mark.system("linux")
def test_the_network_is_cut() -> None:
    try:
        probe = subprocess.run([*ALONE, "nft", "list", "tables"], capture_output=True, check=False)
    except OSError:
        pytest.skip("networks of one's own need Linux")
    if probe.returncode != 0:
        pytest.skip("networks of one's own need nftables and a kernel that allows them")
    command = [*ALONE, sys.executable, "-m", "tests.durability.cuts", "--rounds", "4", "--longest", "1", "--seed", "1"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=250, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
