"""A command does not mistake a node's silence or refusal for a passed check."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from raftlog.admin import Forbidden, Operator, Unreachable, machines
from raftlog.admin.members import ChangeUnknown, Members
from raftlog.cli.exit_codes import CommandFailed
from raftlog.core.membership import Member
from raftlog.recovery.commands import salvage
from raftlog.testing.loop import run


def failing_operator(error):
    return Operator(port=AsyncMock(send=AsyncMock(side_effect=error)))


def test_salvage_stops_if_a_member_denies_its_status(monkeypatch):
    monkeypatch.setattr(salvage, "Operator", lambda tls: failing_operator(Forbidden("no role")))
    survivor = SimpleNamespace(cluster=1, members=[Member(2, "n2", "n2:1", "n2:1")])
    with pytest.raises(CommandFailed, match="something listens where n2"):
        run(salvage._require_members_stopped({"n1": survivor}, None))


def test_silence_confirms_neither_archives_nor_a_change():
    members = Members(failing_operator(Unreachable("n1:1", "no route")), ["n1:1"])
    with pytest.raises(Unreachable):
        run(machines.wait_for_archives(members, "kv", timeout=1))
    with pytest.raises(ChangeUnknown, match="no node confirms"):
        run(machines._wait_for_all(members, lambda reply: True, timeout=1))
