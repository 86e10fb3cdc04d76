import random
from collections import Counter

import pytest

from openmessaging.drivers.emulation.lanes import MAX_PASSES, Rota


@pytest.mark.parametrize("seed", range(10))
def test_the_highest_priority_gets_most_and_none_starves(seed):
    rng = random.Random(seed)
    backlogs = rng.sample(range(1, 11), rng.randint(2, 10))
    rota, served, last = Rota(), Counter(), dict.fromkeys(backlogs, 0)
    for turn in range(1, 500):
        order = rota.order(range(1, 11))
        priority = next(each for each in order if each in backlogs)
        rota.served(order, priority)
        served[priority] += 1
        last[priority] = turn
        assert turn - min(last.values()) <= MAX_PASSES + 10
    assert served[max(backlogs)] >= 250
