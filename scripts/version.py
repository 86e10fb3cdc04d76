"""The version of these sources, another one for each commit. `pyproject.toml` names it, so packages are built with it.

`0.6.0.dev20270105091110+g1a2b3c4` is commit 1a2b3c4 of that second (UTC), on the way to 0.6.0. It is the time and not a
count of commits, because a shallow clone knows it too. Tags play no part, since not every copy of a commit has them.
"""

from __future__ import annotations

import re
import subprocess
from datetime import UTC, datetime
from pathlib import Path

VERSION = "0.6.0.dev"
"""The next release. With `.dev`, the time and the commit are appended."""
ROOT = Path(__file__).parent.parent
ARCHIVED = "$Format:%ct %h$"
"""Time and commit, which `git archive` writes here (.gitattributes)."""


def version() -> str:
    """The version by git or, in an archive, by what git wrote into it. Without both, it ends with `.dev0`.

    An sdist has its version in PKG-INFO, and does not ask here.
    """
    if not VERSION.endswith(".dev"):
        return VERSION
    told = _git() if (ROOT / ".git").exists() else ARCHIVED
    commit = re.match(r"(\d+) (\w+)", told)
    if commit is None:
        return f"{VERSION}0"
    seconds, name = commit.groups()
    return f"{VERSION}{datetime.fromtimestamp(int(seconds), UTC):%Y%m%d%H%M%S}+g{name}"


def _git() -> str:
    """What `ARCHIVED` asks for; empty where git is missing."""
    # git refuses to discover a checkout of somebody else, as one mounted into a container, but reads one that is named.
    command = ["git", f"--git-dir={ROOT / '.git'}", "log", "-1", "--no-show-signature", "--format=%ct %h"]
    try:
        return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout.strip()  # noqa: S603
    except OSError:
        return ""


if __name__ == "__main__":
    print(version())
