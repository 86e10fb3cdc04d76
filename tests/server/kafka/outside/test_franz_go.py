"""franz-go's suite. In its ETL tests, a chain of groups whose members come and go must copy each record once."""

from pathlib import Path
from subprocess import STDOUT

import pytest

from tests.server.kafka.outside.programs import program, run

pytestmark = [pytest.mark.soak, pytest.mark.system("go"), pytest.mark.timeout(1500)]
PACKAGE, VERSION = "github.com/twmb/franz-go/pkg/kgo", "v1.22.4"
VARIANTS = ("range", "cooperative-sticky", "cooperative-sticky/static", "range/848", "sticky/848", "sticky/848/static")
TESTS = {
    "TestGroupETL": VARIANTS,
    "TestTxnEtl": VARIANTS,
    "TestShareGroup": (),
    "TestShareGroupETL": (),
    "TestShareGroupAckOnClose": (),
    "TestShareGroupOffsetsAdmin": (),
}
EVASIONS = ("falling back to standard consumer group management", "skipping validation")
"""What a KIP-848 variant logs if it passes without that protocol, or without checking the records."""


@pytest.fixture(scope="module")
def suite(tmp_path_factory: pytest.TempPathFactory) -> Path:
    go, folder = program("go"), tmp_path_factory.mktemp("franz-go")
    run(go, "mod", "init", "outside", folder=folder)
    run(go, "get", "-t", f"{PACKAGE}@{VERSION}", folder=folder)
    run(go, "test", "-c", "-vet=off", "-o", "suite", PACKAGE, folder=folder, seconds=600)
    return folder / "suite"


@pytest.mark.parametrize("test", TESTS)
def test_passes_in_all_variants(bootstrap: str, suite: Path, test: str) -> None:
    environment = {"KGO_SEEDS": bootstrap, "KGO_TEST_RF": "1", "KGO_TEST_RECORDS": "50000", "KGO_LOG_LEVEL": "info"}
    told = run(suite, "-test.v", f"-test.run=^{test}$", environment=environment, seconds=600, stderr=STDOUT)
    names = [test, *(f"{test}/{variant}" for variant in TESTS[test])]
    assert [name for name in names if f"--- PASS: {name} (" not in told] == [], told[-8000:]
    assert [words for words in EVASIONS if words in told] == []
