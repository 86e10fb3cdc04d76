"""Workers of 0.4.0, which needed `emulate=` for schedules, run beside today's."""

from contextlib import closing

from openmessaging.model.arguments.url_options import with_options
from tests.drivers.cron_fleet import Fleet
from tests.released import FOURTH, released
from tests.releases.upgrading import on


@on("redis", "postgresql")
def test_a_rolling_deploy_to_the_plain_url_sends_each_tick_once(url, tmp_path):
    emulating = with_options(url, {"emulate": "all"})

    with closing(Fleet(tmp_path, 0.25)) as fleet:
        leaving = [fleet.start(emulating, released(FOURTH))]
        fleet.wait_for_ticks(2)

        leaving.append(fleet.start(emulating))
        fleet.start(url)
        fleet.wait_for_ticks(20)

        for worker in leaving:
            worker.terminate()
            assert worker.wait() == 0
            fleet.wait_for_ticks(4)

        fleet.assert_each_tick_once()
