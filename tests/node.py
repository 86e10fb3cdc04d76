"""Tools from npm, each pinned in a folder of its own. A test that uses one is marked `system("node")`."""

import shutil
import subprocess
from pathlib import Path

from openmessaging.testing.servers import Missing


def install(folder: Path) -> None:
    """Fetch the packages of the folder's lock file, unless they are there. Raises Missing without npm."""
    if shutil.which("npm") is None:
        raise Missing("there is no Node.js with npm; try `apt-get install npm`")
    if not (folder / "node_modules" / ".package-lock.json").exists():  # which npm writes last
        subprocess.run(["npm", "ci", "--ignore-scripts", "--loglevel=error"], cwd=folder, check=True)
