"""The console's queries on past states."""

from datetime import datetime

import pytest

from raftlog.server.console.past_queries import PastReader, PastUnavailable
from statemachines.kv import KeyValue


@pytest.mark.parametrize("at", [2**64, datetime.fromisoformat("0001-01-01T00:00:00+05:00")])
async def test_an_argument_that_no_call_can_hold_is_explained(at):
    with pytest.raises(PastUnavailable, match="get_as_of"):
        await PastReader(poller=None).call("kv", "10min ago", KeyValue.get_as_of, "key", at)
