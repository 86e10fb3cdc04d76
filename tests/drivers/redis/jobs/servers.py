"""A cluster that starts quickly."""

import redis

from openmessaging.testing.servers.redis import RedisStock
from openmessaging.testing.servers.server import free_port


class OneNodeCluster(RedisStock):
    """One master with all slots. It refuses commands and scripts that span slots, as any cluster does."""

    def launch(self) -> None:
        self.settings = ("--cluster-enabled", "yes", "--cluster-port", str(free_port()))
        super().launch()

    def answers(self) -> bool:
        if not super().answers():
            return False

        with redis.Redis(port=self.port) as client:
            info = client.cluster("INFO")
            if info["cluster_slots_assigned"] == "0":
                client.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16_383)
        return info["cluster_state"] == "ok"
