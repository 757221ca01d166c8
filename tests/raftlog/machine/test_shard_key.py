"""The keys that a `shard_by` function returns."""

import pytest

from raftlog import Machine, command, shard_of_key


class Users(Machine):
    @command(shard_by=lambda call: call.name.lower())
    def sign_up(self, name: str) -> None: ...


@pytest.mark.parametrize("name", ["Al", "Anna", ""])
def test_a_string_is_one_key(name):
    call = Users.sign_up.call
    assert call.shard_rule.shard_of(call.decode(call.encode(name)), 48) == shard_of_key(name.lower(), 48)
