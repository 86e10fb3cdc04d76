"""A disk that stands still, on a file system of its own: receiving and acknowledging keep their time."""

from __future__ import annotations

import os
import select
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

CONSUMERS = """
import asyncio, sys, time
from openmessaging import blocking, connect

async def main(url, threads):
    async with connect(url) as access_point, access_point.create_pull_consumer("q", group="tasks") as tasks:
        with access_point_of_threads.create_producer() as producer:
            producer.send([producer.create_message("q", b"%d" % number) for number in range(3)])
        print("ready", flush=True)
        sys.stdin.readline()
        since = time.monotonic()
        for _ in range(3):
            threads.ack(threads.receive(timeout=0.2))
            await tasks.ack(await tasks.receive(timeout=0.2))
        assert threads.receive(timeout=0.2) is None
        assert await tasks.receive(timeout=0.2) is None
        print(time.monotonic() - since, flush=True)
        sys.stdin.readline()

with blocking.connect(sys.argv[1]) as access_point_of_threads:
    with access_point_of_threads.create_pull_consumer("q", group="threads") as threads:
        asyncio.run(main(sys.argv[1], threads))
"""
PATIENCE = 5
"""Seconds for which the file system is frozen at most."""


@pytest.fixture
def mount(tmp_path: Path) -> Iterator[Path]:
    if not sys.platform.startswith("linux") or os.geteuid() != 0:
        pytest.skip("a file system can be made and frozen by root on Linux only")
    image, mount = tmp_path / "image", tmp_path / "mount"
    mount.mkdir()
    with image.open("wb") as file:
        file.truncate(200 << 20)
    for command in (["mkfs.ext4", "-q", str(image)], ["mount", "-o", "loop", str(image), str(mount)]):
        try:
            subprocess.run(command, check=True, capture_output=True, text=True)
        except (OSError, subprocess.CalledProcessError) as failure:
            pytest.skip(f"a file system cannot be made here: {failure}")
    yield mount
    subprocess.run(["umount", str(mount)], check=True)


@pytest.mark.system("linux")
def test_receiving_and_acknowledging_hold_their_time(mount: Path) -> None:
    command = [sys.executable, "-c", CONSUMERS, f"oms:embedded://{mount}/store"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as consumers:
        assert consumers.stdout.readline() == "ready\n"
        subprocess.run(["fsfreeze", "--freeze", str(mount)], check=True)
        try:
            print(file=consumers.stdin, flush=True)
            answered, _, _ = select.select([consumers.stdout], [], [], PATIENCE)
        finally:
            subprocess.run(["fsfreeze", "--unfreeze", str(mount)], check=True)
        assert answered, "they wait for the disk"
        assert float(consumers.stdout.readline()) < PATIENCE
        consumers.communicate("\n")
    assert consumers.returncode == 0
