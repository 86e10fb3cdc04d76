from tests.drivers.postgresql.conftest import pgbouncer as pgbouncer
from tests.drivers.postgresql.conftest import pytest_itemcollected as pytest_itemcollected

collect_ignore = ["project"]
