"""`Context.unique_id` differs wherever `Context.identity` repeats, and is the same in every release."""

from itertools import product

import pytest

from raftlog import Context, Machine, check_machine, command
from raftlog.past.levels import RELEASE_0_4


class Tickets(Machine):
    @command
    def issue(self, context: Context) -> str:
        return str(context.unique_id)


def test_ids_differ_between_shards_commands_and_restored_logs():
    places = list(product((0, 1, 11), repeat=4))
    ids = {
        Context(group=group, index=index, ordinal=ordinal, log_time=time).unique_id
        for group, index, ordinal, time in places
    }
    assert len(ids) == len(places)
    assert {each.version for each in ids} == {4}


def test_the_hash_is_a_stored_format():
    assert (
        str(Context(group=1, index=2, ordinal=3, log_time=4).unique_id)
        == "ddaeacd0-67fa-4675-b791-46a41f541282"
    )


def test_replicas_agree():
    check_machine(Tickets, hash_seeds=())


def test_an_id_needs_all_members_to_know_the_property():
    with pytest.raises(RuntimeError, match="upgrade all"):
        Tickets().issue(Context(level=RELEASE_0_4 - 1))
