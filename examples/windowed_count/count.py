"""Counts clicks per page and minute, exactly once. Run up to one instance per partition of `clicks`."""

import sys
from datetime import timedelta

from quixstreams import Application
from quixstreams.dataframe.windows import Count


class Counter(Application):  # type: ignore[misc]
    """An application that exits when its partitions have gone to another process.

    Quix Streams 3.28 would rejoin the group, and then commit its unfinished counts of those partitions. A broker
    accepts that commit, because it comes from a current member.
    """

    def _on_lost(self, *_: object) -> None:
        raise RuntimeError("this counter has lost its partitions: start it again")


brokers, state = sys.argv[1:]
app = Counter(
    brokers,
    consumer_group="count",
    auto_offset_reset="earliest",
    processing_guarantee="exactly-once",
    state_dir=state,
    commit_every=500,
    # Short timeouts, so that a dead process's partitions are soon reassigned and its transaction is aborted.
    consumer_extra_config={"session.timeout.ms": 6000, "heartbeat.interval.ms": 1000},
    producer_extra_config={"transaction.timeout.ms": 10_000},
)
clicks = app.dataframe(app.topic("clicks"))
clicks.tumbling_window(timedelta(minutes=1)).agg(clicks=Count()).current().to_topic(app.topic("counts"))
app.run()
