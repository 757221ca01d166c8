"""A cluster and its fault schedule wait for nodes that start slowly, but not for nodes that have exited."""

import asyncio
import math
from random import Random

import pytest

from jepsen_like.faults import Kill
from jepsen_like.real.faults.nemesis import Nemesis
from jepsen_like.real.faults.schedules import SECOND
from jepsen_like.real.nodes.cluster import ProcessCluster
from jepsen_like.real.nodes.cluster_base import START_TIMEOUT, RaftlogCluster
from jepsen_like.real.system import HostFailed
from raftlog.admin import StatusReply


def now():
    return asyncio.get_running_loop().time()


class SlowNode:
    name, runs, paused, ready_at = "n1", True, False, 0

    def __init__(self, start_seconds):
        self._start_seconds = start_seconds

    async def kill(self):
        self.runs = False

    async def start(self):
        self.runs, self.ready_at = True, now() + self._start_seconds

    def last_words(self):
        return ""


class SlowCluster(RaftlogCluster):
    network = None

    def __init__(self, start_seconds):
        self.hosts = {"n1": SlowNode(start_seconds)}

    async def statuses(self):
        return {
            name: StatusReply() for name, host in self.hosts.items() if host.runs and host.ready_at <= now()
        }


@pytest.mark.virtual_time
@pytest.mark.parametrize("start_seconds, delay", [(2, 0), (5, 2), (63, 60), (math.inf, START_TIMEOUT)])
async def test_a_slow_restart_delays_the_rest_of_the_schedule(start_seconds, delay):
    began, times = now(), []

    def observe(stage, *_):
        if stage == "begins":
            times.append(now() - began)

    kills = [Kill(at=at * SECOND, nodes=("n1",), down=SECOND) for at in (1, 10)]
    nemesis = Nemesis(SlowCluster(start_seconds), kills, observe)
    await nemesis.run()
    await nemesis.sleep_until(20)
    assert [*times, now() - began] == pytest.approx([1, 10 + delay, 20 + 2 * delay], abs=0.5)


@pytest.mark.real
@pytest.mark.medium
async def test_a_node_that_exits_at_its_start_is_reported_with_its_output(tmp_path):
    cluster = ProcessCluster(tmp_path, "statemachines.kv:KeyValue", random=Random(1))
    for host in cluster.hosts.values():
        host.command = ("sh", "-c", "echo out of luck >&2")
    with pytest.raises(HostFailed, match=r"n1 exited while it was starting\s+out of luck"):
        await cluster.__aenter__()
