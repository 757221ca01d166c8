"""Counts the clicks on each page in each minute, exactly once. Start it as often as `clicks` has partitions."""

import sys
from datetime import timedelta

from quixstreams import Application
from quixstreams.dataframe.windows import Count

brokers, state = sys.argv[1:]
app = Application(
    brokers,
    consumer_group="count",
    auto_offset_reset="earliest",
    processing_guarantee="exactly-once",
    state_dir=state,
    commit_every=500,
    # When the clicks of a process that is gone go to the others, and when its transaction ends.
    consumer_extra_config={"session.timeout.ms": 6000, "heartbeat.interval.ms": 1000},
    producer_extra_config={"transaction.timeout.ms": 10_000},
)
clicks = app.dataframe(app.topic("clicks"))
clicks.tumbling_window(timedelta(minutes=1)).agg(clicks=Count()).current().to_topic(app.topic("counts"))
app.run()
