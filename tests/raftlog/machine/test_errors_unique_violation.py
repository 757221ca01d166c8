"""`UniqueViolation` on a real node."""

from dataclasses import dataclass

import aiohttp
import pytest

from raftlog import Client, Index, Machine, Table, UniqueViolation, command
from tests.support.servers import HERE, member_of_all

pytestmark = [pytest.mark.real, pytest.mark.medium]


@dataclass
class User:
    email: str


class Users(Machine):
    users: Table[int, User]
    by_email = Index[str, int, User]("users", "email", unique=True)

    @command
    def register(self, id: int, email: str) -> None:
        self.users[id] = User(email)


class EarlierUsers(Machine):
    name = "Users"
    users: Table[int, User]

    @command
    def register(self, id: int, email: str) -> None:
        self.users[id] = User(email)


async def test_a_duplicate_is_a_typed_error_and_status_409(tmp_path):
    async with (
        member_of_all(tmp_path, Users, {}, http=HERE) as server,
        Client([server.advertised]) as client,
        aiohttp.ClientSession(f"http://{server.http_address}") as http,
    ):
        await client.call(Users.register, 1, "ann@example.com")
        with pytest.raises(UniqueViolation, match="by_email already has a row with 'ann@"):
            await client.call(Users.register, 2, "ann@example.com")
        response = await http.post("/v1/register", json={"id": 2, "email": "ann@example.com"})
        error = await response.json()
        assert (response.status, error["type"], error["fields"]["index"]) == (
            409,
            "UniqueViolation",
            "by_email",
        )


async def test_a_client_whose_class_lacks_the_index_gets_the_typed_error(tmp_path):
    async with member_of_all(tmp_path, Users, {}) as server, Client([server.advertised]) as client:
        await client.call(EarlierUsers.register, 1, "ann@example.com")
        with pytest.raises(UniqueViolation) as caught:
            await client.call(EarlierUsers.register, 2, "ann@example.com")
        assert (caught.value.index, caught.value.value) == ("by_email", "'ann@example.com'")
        await client.call(EarlierUsers.register, 2, "bob@example.com")
