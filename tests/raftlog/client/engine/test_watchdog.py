"""When a client pings a link, and when it gives the link up."""

from raftlog.client.engine.watchdog import Watchdog
from raftlog.client.options import ClientLimits
from raftlog.transport.client.pieces import Progress


def test_a_response_within_one_tick_of_the_clock_keeps_the_link():
    progress, now = Progress(), 100.0
    watchdog = Watchdog(ClientLimits(), progress, now)
    while now < 120:
        verdict = watchdog.check(now, has_commands=False, unrepeatable_bytes=0)
        assert not verdict.silent_seconds
        if verdict.should_ping:
            progress.at = now
        now += verdict.pause
