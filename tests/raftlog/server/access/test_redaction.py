"""Diagnostics quote stored data only to a role that may read it."""

import pytest

from raftlog import Machine, Table, command, query
from raftlog.admin import Operator
from raftlog.admin.certificates import Authority
from raftlog.pb import admin_pb2 as pb
from raftlog.server.access.redaction import visible_status
from raftlog.server.access.roles import CLUSTER, AccessRole, Rights, Scope
from raftlog.transport.tls import TlsFiles
from tests.raftlog.server.access.support import client_of, http_of, write_list
from tests.support.servers import HERE, member_of_all

QUOTING = [
    "code_rejected",
    "key_misplaced",
    "migration_failed",
    "not_applying",
    "query_changed_state",
    "replay_differs",
    "replay_unconfirmed",
    "restore_differs",
    "sessions_unreleased",
    "snapshots_fail",
    "check_skipped",
    "machine_missing",
    "deployment_waits",
    "of_a_later_release",
]


@pytest.mark.parametrize(
    "roles, expected",
    [
        ({CLUSTER: AccessRole.ADMIN}, {"ROW", "EVENT", "TOPIC", "DISK"}),
        ({CLUSTER: AccessRole.WRITE}, {"TOPIC", "DISK"}),
        ({Scope("shop"): AccessRole.READ}, {"DISK"}),
        ({Scope("shop", "berlin"): AccessRole.WRITE, Scope("kv"): AccessRole.READ}, {"DISK"}),
    ],
)
def test_a_status_keeps_every_problem_and_only_the_readable_texts(roles, expected):
    sentences = {name: f"{name} ROW" for name in QUOTING} | {"disk_full": "DISK", "front_end": "TOPIC"}
    status = pb.StatusReply(
        conditions=[pb.Condition(name=name, sentence=text) for name, text in sentences.items()],
        impairments=[*sentences.values(), "ROW without a condition"],
        handlers=[pb.HandlerStatus(machine="shop.1", error="EVENT")],
        splits=[pb.SplitStatus(problem="ROW"), pb.SplitStatus()],
        archives=[pb.ArchiveStatus(trouble="ROW")],
    )
    before, visible = str(status), visible_status(status, Rights(roles))
    assert {word for word in ("ROW", "EVENT", "TOPIC", "DISK") if word in str(visible)} == expected
    assert len(visible.impairments) == len(status.impairments)
    assert [bool(split.problem) for split in visible.splits] == [True, False]
    assert str(status) == before


class Shop(Machine):
    _tokens: Table[str, str]

    @command
    def sign_in(self, user: str, token: str) -> None:
        self._tokens[user] = token

    @query
    def parse(self, user: str) -> int:
        return int(self._tokens[user])


@pytest.mark.real
@pytest.mark.medium
async def test_only_an_administrator_sees_a_hidden_row_at_any_port(tmp_path):
    Authority(tmp_path).certify_node("n1", (), days=1)
    write_list(tmp_path, {"admin": ["admin"], "reader": ["read"]})
    tls = TlsFiles(tmp_path / "ca.pem", tmp_path / "n1.pem", tmp_path / "n1.key", token="admin")
    options = {"tls": tls, "access": tmp_path / "access.toml", "http": HERE, "explains_faults": True}
    async with member_of_all(tmp_path / "data", Shop, {}, **options) as server:
        async with client_of(server, tmp_path, "admin") as client:
            await client.call(Shop.sign_in, "ada", "Zx81")
            assert "Zx81" not in str(await client.outcome(Shop.parse, "ada"))
        replica = server.node.replica(0)
        replica.apply_queue.restore_delay_reason = "KeyError: 'Zx81'"
        for text in (server.node.status_frame(0).held_up_by, str(replica._errors.cannot_apply())):
            assert ("raftlog status" in text, "Zx81" in text) == (True, False)
        for caller in ("admin", "reader"):
            async with (
                http_of(server, tmp_path, caller) as http,
                Operator(TlsFiles(tmp_path / "ca.pem", token=caller)) as operator,
            ):
                console = {}
                while "not_applying" not in str(console):  # the console caches the statuses
                    console = await (await http.get("/console/state")).json()
                views = console.pop("entries"), console, await (await http.get("/status")).text()
                views += (await operator.status(server.advertised),)
                assert ["Zx81" in str(view) for view in views] == [caller == "admin"] * 4
                for path in ("/readyz", "/may-stop", "/metrics"):
                    assert "Zx81" not in await (await http.get(path)).text()
