"""The console's queries on past states."""

import pytest

from raftlog.recovery.past_reader import PastReader, PastUnavailable
from statemachines.kv import KeyValue


@pytest.mark.parametrize("at", [2**64, "\ud800"], ids=["integer", "surrogate"])
async def test_an_argument_that_no_call_can_hold_is_explained(at):
    with pytest.raises(PastUnavailable, match="get_as_of"):
        await PastReader(poller=None).call("kv", "10min ago", KeyValue.get_as_of, "key", at)
