"""Tables as operators see them on a real node: in the console, the status and the metrics."""

import asyncio
import json
import subprocess
import sys
from typing import Annotated

import aiohttp
import pytest
from pydantic import BaseModel, SecretStr

from raftlog import ByKey, Client, Index, Machine, Table, command
from tests.support.polling import until
from tests.support.servers import HERE, member_of_all

pytestmark = [pytest.mark.real, pytest.mark.slow]
MARKUP = "<img src=x>"


class Login(BaseModel):
    note: str
    password: SecretStr


class Logins(Machine):
    logins: Annotated[Table[str, Login], ByKey]
    _pins: Annotated[Table[str, str], ByKey]
    by_note = Index[str, str, Login]("logins", "note")

    @command(shard_by="user")
    def add(self, user: str) -> None:
        self.logins[user] = Login(note=MARKUP, password=SecretStr("hunter2"))
        self._pins[user] = "hunter2"


async def test_operators_see_sizes_rows_and_limits(tmp_path):
    users = [f"{kind}{number:02}" for kind in "ab" for number in range(60)]
    async with (
        member_of_all(tmp_path, Logins, {}, http=HERE, machine_name="one") as server,
        Client([server.advertised]) as client,
        aiohttp.ClientSession(f"http://{server.http_address}") as http,
    ):

        async def cli(*words, code=0):
            line = [sys.executable, "-m", "raftlog", *words, "--node", server.advertised]
            done = await asyncio.to_thread(subprocess.run, line, capture_output=True, text=True)
            assert done.returncode == code, done.stderr
            return done.stdout + done.stderr

        async def view(machine, **parameters):
            response = await http.post(f"/console/view?machine={machine}", json={"parameters": parameters})
            assert "hunter2" not in await response.text()
            blocks = (await response.json())["blocks"]
            assert not [block for block in blocks if block["kind"] == "error"]
            return blocks

        async def rows(machine, **parameters):
            blocks = await view(machine, **{"table_name": "logins", **parameters})
            [table] = [block for block in blocks if block.get("title") in ("logins", "by_note")]
            found = [[cell["text"] for cell in row] for row in table["rows"]]
            assert len(found) <= 50
            last = blocks[-1].get("cells", [{"text": ""}])[-1]
            return found + (await rows(machine, **last["link"]) if last["text"] == "Next page" else [])

        await cli("machine", "add", f"many={__name__}:Logins", "--shards", "2", "--replicas", "1")
        for name in ("one", "many"):
            await asyncio.gather(*(client.machine(name).call(Logins.add, user) for user in users))
        expected = [[user, MARKUP, "**********"] for user in users]
        assert await rows("one") == expected
        assert await rows("one", table_name="by_note", table_prefix="<") == expected
        assert await rows("one", table_prefix="a", table_start="a05") == expected[5:60]
        shards = [await rows(f"many.{shard}") for shard in range(2)]
        assert sorted(shards[0] + shards[1]) == expected
        assert "_pins" not in str(await view("one", table_name="_pins"))

        async def shows_the_total():
            return "Table logins of many: " in str(await view("many"))

        await until(shows_the_total, 60, interval=0.2)  # the console keeps the nodes' statuses for a moment

        assert "table logins of many: 120 rows" in await cli("status")
        tables = json.loads(await cli("status", "--json"))["tables"]
        counts = {table["machine"]: table["rows"] for table in tables if table["name"] == "logins"}
        assert counts == {"one": 120, "many.0": len(shards[0]), "many.1": len(shards[1])}
        assert (
            'raftlog_table_rows{name="one",table="logins"} 120' in await (await http.get("/metrics")).text()
        )

        response = await http.post("/machines/one/v1/add", json={"user": "x" * 5000})
        error = await response.json()
        assert (response.status, error["type"], error["fields"]["part"]) == (409, "TableLimitExceeded", "key")
        assert "TableLimitExceeded" in await cli(
            "call", "--json", "--machine", "one", "add", "x" * 5000, code=1
        )

        # A page that meets damage waits for the rebuild.
        server.node.replica(0).applier.machine._raftlog_store.files.fail("a record is damaged")
        assert await rows("one") == expected
        assert "a record is damaged" in str(server.status().impairments)
