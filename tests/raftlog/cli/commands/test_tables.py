"""`raftlog tables` on a real node."""

import asyncio
import json
from decimal import Decimal
from typing import Annotated

import pytest
from pydantic import BaseModel, SecretStr

from raftlog import ByKey, Client, Index, Machine, Table, command
from raftlog.machine.atomic import paging
from statemachines.counter import Counter
from tests.support.processes import raftlog
from tests.support.servers import member_of_all

pytestmark = [pytest.mark.real, pytest.mark.medium]
NOTE = "[red]\x1b[2J\n" + "x" * 300


class Login(BaseModel):
    note: str
    password: SecretStr


class Logins(Machine):
    logins: Annotated[Table[tuple[str, Decimal], Login], ByKey]
    rates: Table[float, int]
    _pins: Table[str, str]
    by_note = Index("logins", "note", 0)

    @command(shard_by="user")
    def add(self, user: str) -> None:
        self.logins[user, Decimal("1.50")] = Login(note=NOTE, password=SecretStr("hunter2"))
        self.rates[0.5] = self.rates[1.5] = 1
        self._pins[user] = "hunter2"


async def test_the_shell_lists_tables_and_rows(tmp_path, monkeypatch):
    monkeypatch.setattr(paging, "_MAX_PAGE_ROWS", 4)
    users = [f"u{number:02}" for number in range(20)]
    async with (
        member_of_all(tmp_path, Logins, {"counter": Counter}, machine_name="one") as server,
        Client([server.advertised]) as client,
    ):

        async def cli(*words, code=0):
            done = await asyncio.to_thread(raftlog, *words, "--node", server.advertised)
            assert done.code == code, done.err
            assert "hunter2" not in done.out + done.err
            return done.out + done.err

        async def listing(machine, *words):
            return json.loads(await cli("tables", *words, "--machine", machine, "--json"))

        async def keys(machine, *words):
            found = await listing(machine, *words)
            rest = await keys(machine, *words, "--cursor", found["next"]) if found["next"] else []
            return [row["key"] for row in found["rows"]] + rest

        await cli("machine", "add", f"many={__name__}:Logins", "--shards", "2", "--replicas", "1")
        expected = [[user, "1.5"] for user in users]
        for name in ("one", "many"):
            await asyncio.gather(*(client.machine(name).call(Logins.add, user) for user in users))
            assert await keys(name, "logins", "--limit", "9") == expected
            assert await keys(name, "logins", "--start", "u03", "--stop", '["u05", 1.6]') == expected[3:6]
            assert await keys(name, "by_note", "--prefix", NOTE[1:]) == []
            assert (
                await keys(name, "by_note", "--start", json.dumps([NOTE, "u03"]), "--limit", "9")
                == expected[3:]
            )
        assert "logins by note, key[0]" in await cli("tables", "--machine", "many")
        assert await keys("many", "rates", "--limit", "1") == [0.5, 0.5, 1.5, 1.5]
        assert 0 < len(await keys("many.1", "logins")) < 20
        assert [(each["name"], each["rows"]) for each in (await listing("many"))["tables"]] == [
            ("logins", 20),
            ("rates", 4),
        ]
        assert await listing("one", "logins", "--prefix", "u07") == {
            "rows": [{"key": expected[7], "value": {"note": NOTE, "password": "**********"}}],
            "next": None,
        }

        head, row, more = (await cli("tables", "logins", "--machine", "one", "--limit", "1")).splitlines()
        assert head.split() == ["key", "note", "password"]
        assert row.startswith('["u00", "1.5"]  [red]\\x1b[2J\\nxxx')
        assert "--cursor" in more
        assert "logins  20" in await cli("tables", "--machine", "one")

        for words, code, text in (
            ("", 2, "choose a state machine with --machine: one (Logins), counter"),
            ("--machine counter", 1, "counter has no tables"),
            ("--machine none", 1, "no state machine 'none'"),
            ("_pins --machine one", 1, "it shows: logins, rates"),
            ("rates --machine one --start nan", 2, "NaN cannot be a key"),
            ("rates --machine one --cursor z", 2, "--cursor takes"),
            ("rates --machine one --start \udcff", 2, "valid text"),
            ("--prefix a", 2, "need a TABLE"),
        ):
            assert text in await cli("tables", *words.split(), code=code)
