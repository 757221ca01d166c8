"""When a subscription gives up on events that a node has deleted."""

import pytest

from raftlog import Compacted, Position
from raftlog.client.subscription_errors import LIMIT_SECONDS_IN_OUTAGE, FailedNodes, NodeFailure

GONE, DOWN = NodeFailure(first=Position(9)), NodeFailure()


def fail_round(failed, now, **failures):
    for node, failure in failures.items():
        failed.add(node, failure, nodes=failures.keys(), at=Position(1), now=now)


def test_one_dead_node_does_not_delay_the_error():
    with pytest.raises(Compacted):
        fail_round(FailedNodes(), 0, a=GONE, b=GONE, c=DOWN)


def test_a_subscription_waits_a_while_for_a_majority_that_may_have_the_events():
    failed = FailedNodes()
    for now in (0, LIMIT_SECONDS_IN_OUTAGE - 1):
        fail_round(failed, now, a=GONE, b=DOWN, c=DOWN)
    with pytest.raises(Compacted):
        fail_round(failed, LIMIT_SECONDS_IN_OUTAGE, a=GONE, b=DOWN, c=DOWN)
