"""`watch_method`, which turns the replies to polls into results."""

from unittest.mock import patch

from raftlog.admin import json_calls
from raftlog.admin.json_calls import Reply, watch_method
from raftlog.transport.client.watching import NOTHING, UNCHANGED, digest_of


async def test_a_poll_that_ends_without_a_change_is_no_result():
    first, second, failure = Reply("ok", "one", digest=1), Reply("ok", "two", digest=2), Reply("failed")
    replies = [first, Reply("ok", digest=digest_of(UNCHANGED)), second, failure]
    with patch.object(json_calls, "call_method", side_effect=replies) as call:
        results = [reply async for reply in watch_method([], "get", [], tls=None, machine="", timeout=1)]
    assert results == [first, second, failure]
    assert [each.kwargs["seen"] for each in call.call_args_list] == [NOTHING, 1, 1, 2]
