"""The console's search and offset reset, on a state machine without a node."""

import msgspec
import pytest

from raftlog import ConsolePage, Context
from raftlog.server.console.page import Given
from statemachines.topics import Topics
from statemachines.topics.consumer_groups import Joining
from statemachines.topics.errors import TopicsError
from statemachines.topics.pages import console, console_search
from statemachines.topics.transactions import Claim
from tests.statemachines.topics.machines import new_topics
from tests.statemachines.topics.record_batches import batch, keyed

GZIP, TRANSACTIONAL = 1, 0x10


async def show(topics, *, may_write=True, **parameters):
    async def ask(query, *args):
        return getattr(topics, query.name)(*args)

    await console.view(page := ConsolePage(ask, parameters, may_write=may_write))
    return page


def rows(page, title):
    [table] = [block for block in page.blocks if block.get("title", "").startswith(title)]
    return [[cell.text for cell in row] for row in table["rows"]]


@pytest.mark.parametrize("limit", ["MATCHES", "READS", "PARTITIONS", "BATCHES", "RECORDS", "SEARCHED_BYTES"])
async def test_a_continued_search_finds_each_committed_match_once(monkeypatch, limit):
    monkeypatch.setattr(console_search, f"_MAX_{limit}", 1)
    topics = new_topics()
    topics.extend(Context(), "t", 3)
    pairs = (b"ada", b"tea"), (b"tea", b"ada"), (None, b"tea"), (b"ada", None), (b"nevada", b"steam")
    topics.append(Context(), "t", 0, keyed(*pairs, attributes=GZIP))
    for index, id in enumerate(("aborted", "committed", "open"), 1):
        began = topics.init_transactions(Context(index=index), Claim(id, -1, -1), 60_000)
        data = keyed(pairs[0], producer=began.producer, epoch=began.epoch, attributes=TRANSACTIONAL)
        topics.append(Context(), "t", 2, data)
        if id != "open":
            claim, count = Claim(id, began.producer, began.epoch), topics.transactions([id])[0].count
            topics.end_transaction(Context(), claim, count, commit=id == "committed")

    pages, parameters = [], {"topic": "t", "key": "ada", "value": "tea"}
    while parameters:
        pages.append(page := await show(topics, **parameters))
        assert len(pages) < 10
        cells = (cell for block in page.blocks for cell in block.get("cells", ()))
        parameters = next((cell.link for cell in cells if cell.text == "Continue the search"), None)
    assert len(pages) > 1
    assert [row[:2] for page in pages for row in rows(page, "Matching")] == [
        ["0", "0"],
        ["0", "4"],
        ["2", "2"],
    ]
    assert rows(page, "Searched")[-1][2] == "from 4: a transaction is open"
    assert not page.refreshes


async def test_a_search_begins_at_a_time_and_names_what_it_cannot_read(monkeypatch):
    topics = new_topics()
    topics.append(Context(), "t", 0, batch(b"x", b"x", times=[1000, 2000]))
    topics.append(Context(), "t", 0, batch(b"x" * 100, attributes=GZIP))
    monkeypatch.setattr("statemachines.topics.partitions.compression.MAX_BYTES", 10)
    page = await show(topics, topic="t", value="x", since="1970-01-01T00:00:02Z")
    assert [row[1] for row in rows(page, "Matching")] == ["1"]
    assert rows(page, "Searched") == [
        ["0", "1 to 2", "2 to 2: the compressed records are truncated or too large"]
    ]


@pytest.mark.parametrize(
    "choice, expected",
    [
        ({"to": "earliest"}, 1),
        ({"to": "latest"}, 3),
        ({"time": "1970-01-01T00:00:03Z"}, 2),
        ({"time": "2000-01-01"}, 3),
        ({"offset": "2"}, 2),
        ({"offset": "-5"}, 1),
        ({"offset": "9" * 30}, 3),
        ({"offset": "two"}, None),
        ({"time": "noon"}, None),
        ({"to": "latest", "partition": "7"}, None),
        ({"to": "latest", "may_write": False}, None),
    ],
)
async def test_a_reset_offers_offsets_within_the_partition(choice, expected):
    topics = new_topics()
    topics.append(Context(), "t", 0, batch(b"a", b"b", b"c", times=[1000, 2000, 3000]))
    topics.delete_records("t", 0, 1)
    page = await show(topics, group="g", reset="t", **choice)
    offered = [
        msgspec.json.decode(action.given, type=Given).decode(Topics.reset_offsets)["offsets"]
        for _, action in page.actions
    ]
    assert offered == ([] if expected is None else [{0: expected}])


def test_a_rejected_reset_changes_nothing():
    topics = new_topics()
    born = topics.topics()[0].born
    topics.reset_offsets(Context(), "g", "t", born, {0: 5})
    for arguments in (born + 1, {0: 0}), (born, {0: 0, 1: 0}), (born, {0: -1}), (born, {0: 1 << 63}):
        with pytest.raises(TopicsError):
            topics.reset_offsets(Context(), "g", "t", *arguments)
    topics.join(
        Context(), "g", Joining("m", None, "", "", 1000, 1000, "consumer", [("range", b"")]), first=True
    )
    with pytest.raises(TopicsError, match="has members"):
        topics.reset_offsets(Context(), "g", "t", born, {0: 0})
    assert [commit.committed.offset for commit in topics.committed("g")] == [5]
