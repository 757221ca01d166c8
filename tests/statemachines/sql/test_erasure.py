"""After the manual's steps for erasing data, the bytes of a snapshot do not contain the data."""

from pathlib import Path

import pytest

from raftlog import Context, encode_call
from raftlog.past.levels import RELEASE_0_5
from statemachines.sql import Sql, Statement
from tests.statemachines.sql.in_process_client import LocalClient

SECRET = "xqzzyhunter2"


@pytest.fixture(params=["memory", "file"])
def client(request: pytest.FixtureRequest, tmp_path: Path) -> LocalClient:
    return LocalClient(tmp_path if request.param == "file" else None)


def run(client: LocalClient, *statements: str) -> None:
    client.call(Sql.execute, [Statement(each) for each in statements])


def has_secret(client: LocalClient) -> bool:
    return SECRET.encode() in b"".join(client.machine.write(client.machine.capture()))


@pytest.mark.parametrize("removal", ["delete from t where id = 2", "update t set note = ''", "drop table t"])
@pytest.mark.parametrize("repeats", [1, 2000])
def test_rows_indexes_and_confirmed_changes_leave_nothing(
    client: LocalClient, removal: str, repeats: int
) -> None:
    run(client, "create table t (id integer primary key, note text)", "create index notes on t (note)")
    client.call(Sql.follow, "mailer", ["t"])
    run(client, f"insert into t values (1, 'a'), (2, '{SECRET * repeats}')", removal)
    assert has_secret(client)
    position = client.call(Sql.changes, "mailer", 0).position
    client.machine.apply(encode_call(Sql.confirm, "mailer", position), Context(level=RELEASE_0_5 - 1))
    assert has_secret(client), "old logs must lead to the same state"
    client.call(Sql.confirm, "mailer", position)
    assert not has_secret(client)


@pytest.mark.parametrize("module", ["fts4", "fts5"])
def test_a_rebuilt_full_text_index_has_no_deleted_words(client: LocalClient, module: str) -> None:
    run(
        client,
        f"create virtual table docs using {module}(body)",
        f"insert into docs values ('a'), ('{SECRET}')",
    )
    run(client, "delete from docs where rowid = 2")
    assert has_secret(client)
    run(client, "insert into docs(docs) values ('rebuild')")
    assert not has_secret(client)
