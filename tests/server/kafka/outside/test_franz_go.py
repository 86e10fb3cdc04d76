"""franz-go's `TestGroupETL`: a chain of groups whose members come and go must copy each record once, in order."""

from pathlib import Path

import pytest

from tests.server.kafka.outside.programs import program, run

pytestmark = [pytest.mark.soak, pytest.mark.system("go"), pytest.mark.timeout(1500)]
PACKAGE, VERSION = "github.com/twmb/franz-go/pkg/kgo", "v1.22.4"
CLASSIC = ("range", "cooperative-sticky", "cooperative-sticky/static")
"""The other variants need KIP-848."""


def test_group_etl(bootstrap: str, tmp_path: Path) -> None:
    go, suite = program("go"), tmp_path / "suite"
    run(go, "mod", "init", "outside", folder=tmp_path)
    run(go, "get", "-t", f"{PACKAGE}@{VERSION}", folder=tmp_path)
    run(go, "test", "-c", "-vet=off", "-o", suite, PACKAGE, folder=tmp_path, seconds=600)
    environment = {"KGO_SEEDS": bootstrap, "KGO_TEST_RF": "1", "KGO_TEST_RECORDS": "50000", "KGO_LOG_LEVEL": "none"}
    chosen = ["-test.run=^TestGroupETL$", "-test.skip=TestGroupETL/./848"]
    told = run(suite, "-test.v", *chosen, environment=environment, seconds=600)
    assert [name for name in CLASSIC if f"--- PASS: TestGroupETL/{name} (" not in told] == [], told
