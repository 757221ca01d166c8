"""The commands that change only what a preview has shown."""

import pytest

from raftlog import Context
from statemachines.kv import HistoryLimits, KeyValue, PreviewOutdated, Put, Unsupported
from statemachines.kv.previews import digest_rollback
from tests.statemachines.kv.support import Replica

COUNT = 2500


@pytest.fixture
def filled():
    """A store, and its version before it got the folder `f/`."""
    replica = Replica()
    replica.call(KeyValue.keep_history, HistoryLimits())
    empty = replica.call(KeyValue.put, "other", b"")
    replica.call(KeyValue.put_many, [Put(f"f/{number:04}", b"") for number in range(COUNT)])
    return replica, empty


def test_a_deletion_notices_that_the_last_key_was_replaced(filled):
    replica, _ = filled
    _, digest = replica.call(KeyValue.preview_deletion, "f/")
    replica.call(KeyValue.delete, f"f/{COUNT - 1}")
    replica.call(KeyValue.put, "f/unseen", b"")
    with pytest.raises(PreviewOutdated):
        replica.call(KeyValue.delete_as_previewed, "f/", digest)
    count, digest = replica.call(KeyValue.preview_deletion, "f/")
    replica.call(KeyValue.put, "g", b"")
    assert replica.call(KeyValue.delete_as_previewed, "f/", digest) == count == COUNT
    assert replica.call(KeyValue.count) == 2


@pytest.mark.parametrize("key", ["f/unseen", "f/2499"])
def test_a_rollback_notices_any_write_that_it_would_undo(filled, key):
    replica, empty = filled

    def preview():
        first = replica.call(KeyValue.diff_keys, "f/", empty, limit=10_000)
        assert first.after is None
        return digest_rollback(first.differences)

    digest = preview()
    replica.call(KeyValue.put, key, b"new")
    with pytest.raises(PreviewOutdated):
        replica.call(KeyValue.roll_back_as_previewed, "f/", empty, digest)
    digest, count = preview(), replica.call(KeyValue.count, "f/")
    replica.call(KeyValue.put_many, [Put("f/skipped", b"", ttl="1h"), Put("g", b"")])
    result = replica.call(KeyValue.roll_back_as_previewed, "f/", empty, digest)
    assert (result.deleted, result.skipped) == (count, 1)


def test_the_commands_wait_for_their_feature_level():
    context = Context(level=11)
    with pytest.raises(Unsupported):
        KeyValue().delete_as_previewed(context, "", "")
    with pytest.raises(Unsupported):
        KeyValue().roll_back_as_previewed(context, "", 0, "")
