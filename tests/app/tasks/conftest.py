import pytest

import openmessaging as oms


@pytest.fixture
def app(each_job_store):
    return oms.App("memory://never-opened", tasks={"retry": oms.Backoff(10, 1, jitter=0, max_delivery=2)})
