import subprocess
from pathlib import Path

import pytest


class Checkout:
    """A git repository with one commit on `main`."""

    def __init__(self, root: Path) -> None:
        self.root = root
        (root / ".ci").mkdir(parents=True)
        self.git("init", "--initial-branch=main")
        self.first = self.commit("openmessaging/drivers/kafka/sender.py")

    def git(self, *arguments):
        author = ("-c", "user.name=alice", "-c", "user.email=alice@example.org", "-c", "commit.gpgsign=false")
        return subprocess.check_output(["git", *author, *arguments], cwd=self.root, text=True).strip()

    def change(self, path):
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        with (self.root / path).open("a") as file:
            file.write("changed\n")

    def commit(self, *paths):
        for path in paths:
            self.change(path)
        self.git("add", ".")
        self.git("commit", "--message=Change")
        return self.git("rev-parse", "--short=12", "HEAD")


@pytest.fixture
def checkout(tmp_path):
    return Checkout(tmp_path / "checkout")
