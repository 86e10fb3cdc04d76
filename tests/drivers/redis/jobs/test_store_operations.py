"""The store's operations without a worker on a cluster of Valkey, for an account with only the documented commands."""

import pytest

from openmessaging.testing.servers.plugin import serve
from tests.drivers.redis.test_plain import ALL_FEATURES
from tests.tasks import test_store_operations

pytestmark = [pytest.mark.soak, pytest.mark.system("redis")]

jobs = test_store_operations.jobs
globals().update({name: test for name, test in vars(test_store_operations).items() if name.startswith("test_")})


@pytest.fixture(scope="module")
def url(request):
    for nodes in serve(request, "valkey-cluster"):
        guest = nodes.guest("", ALL_FEATURES.split()[1:])
        url = guest.url.removeprefix("oms:").removesuffix("/local")
        yield url.replace("@", f":{guest.attributes['ACCOUNT_KEY']}@")
