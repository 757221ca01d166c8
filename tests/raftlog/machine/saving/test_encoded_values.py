"""Reading MessagePack in parts, against decoding it at once."""

from itertools import chain
from random import Random

import msgspec
import pytest

from raftlog.machine.saving.encoded_values import ValueReader, container_in, values_in

encode, decode = msgspec.msgpack.encode, msgspec.msgpack.decode


@pytest.mark.parametrize("rows", [0, 1, 15, 16, 5000, 70_000])
@pytest.mark.parametrize("is_map", [False, True])
def test_the_batches_hold_all_values_wherever_the_chunks_end(rows, is_map):
    random = Random(rows)
    items = [b"x" * 300_000 if row == 9 else [row, "a" * (row % 7)] for row in range(rows)]
    value = dict(enumerate(items)) if is_map else items
    content, size = encode(value) + encode("next"), random.randrange(1, 5 + rows)
    reader = ValueReader(content[start : start + size] for start in range(0, len(content), size))
    expected = list(chain.from_iterable(value.items())) if is_map else items
    assert [decode(each) for batch in reader.batches() for each in batch] == expected
    assert (decode(reader.value()), reader.has_ended) == ("next", True)
    assert list(map(decode, values_in(encode(value), container_in(content)))) == expected


@pytest.mark.parametrize("content", [b"", b"\x01", encode(list(range(900)))[:-1], b"\x92\x01\xc1"])
def test_malformed_data_raises(content):
    with pytest.raises(ValueError, match=r"truncated|expected|malformed"):
        list(ValueReader([content]).batches())
