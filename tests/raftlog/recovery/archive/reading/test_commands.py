"""`CommandFilter` finds text in all arguments, however they are encoded."""

from datetime import UTC, datetime

import msgspec
import pytest

from raftlog.recovery.archive.reading.commands import CommandFilter
from tests.support.logs import sessionless

CALL = ["sell", "Tea", 4711, [{"price": -2.5, 90210: True}], datetime(2030, 1, 31, tzinfo=UTC)]


@pytest.mark.parametrize("text", ["tea", "4711", "471", "-2.5", "price", "90210", "true", "2030-01-31T00:00"])
def test_a_value_is_found(text):
    assert CommandFilter(text=text).matches(sessionless(msgspec.msgpack.encode(CALL)))
    assert not CommandFilter(text=text).matches(sessionless(msgspec.msgpack.encode(["sell", 4612])))


def test_raw_bytes_are_searched_as_text():
    assert CommandFilter(text="5").matches(sessionless(b"5"))
    assert not CommandFilter(text="53").matches(sessionless(b"5"))
