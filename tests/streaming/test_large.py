"""A query over more than fits in memory."""

import json
import os
import subprocess
import sys

import pytest

import openmessaging.blocking as oms

COUNT = 1_000_000
PADDING = "x" * 5_000


@pytest.mark.soak
@pytest.mark.timeout(900)
@pytest.mark.skipif(sys.platform != "linux", reason="reads the peak memory as Linux reports it")
def test_five_gigabytes_are_queried_in_one(tmp_path):
    with oms.connect(tmp_path, {"flush": "never"}) as mq, mq.create_producer() as producer:
        for first in range(0, COUNT, 200):
            bodies = [f'{{"n": {n}, "text": "{n}{PADDING}"}}' for n in range(first, first + 200)]
            producer.send([producer.create_message("large", body) for body in bodies])
    query = "select count(distinct n) as numbers, sum(n) as total, sum(strlen(text)) as bytes from large"
    command = [sys.executable, "-m", "openmessaging", "sql", query, "--json", "--memory-limit", "500MB"]
    with subprocess.Popen([*command, "--url", str(tmp_path)], stdout=subprocess.PIPE) as process:
        output = process.stdout.read()
        peak_kib = os.wait4(process.pid, 0)[2].ru_maxrss
    size = COUNT * len(PADDING) + sum(len(str(n)) for n in range(COUNT))
    assert json.loads(output) == {"numbers": COUNT, "total": sum(range(COUNT)), "bytes": size}
    print(f"peak memory: {peak_kib >> 10} MiB")
    assert peak_kib * 1024 < 10**9
