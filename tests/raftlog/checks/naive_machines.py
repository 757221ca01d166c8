"""Classes that are written without a thought of replication."""

import json
import os
import random
import secrets
import socket
import time
from contextlib import suppress
from datetime import datetime, timedelta
from pathlib import Path
from typing import Annotated
from uuid import UUID, uuid4

from pydantic import BaseModel, Field

from raftlog import ByKey, Machine, command, query

PROJECT = Path(__file__).parents[3] / "pyproject.toml"
SIZE = len(PROJECT.read_text())
TARGET = Path(os.devnull)
"""The file that `Writing` writes. Tests replace it."""


class Ticket(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    opened: datetime = Field(default_factory=datetime.now)
    token: str = Field(default_factory=secrets.token_urlsafe)
    tags: list[str] = []
    agent: str = ""
    due: float = 0


class Desk(Machine):
    tickets: Annotated[dict[str, Ticket], ByKey]

    def __init__(self) -> None:
        self.tickets = {}

    @command(shard_by="user")
    def open(self, user: str, tags: list[str]) -> Ticket:
        tags = list({*tags, "new", "open", "unread", "urgent"})
        agent = random.choice(["ann", "bob", "cy"])  # noqa: TID251
        self.tickets[user] = Ticket(tags=tags, agent=agent, due=time.time() + 60)
        return self.tickets[user]

    @command(shard_by="user")
    def retag(self, user: str, names: list[str]) -> str:
        if (ticket := self.tickets.get(user)) is None or ticket.due < time.time():
            return ""
        ticket.tags = list({tag.upper() for tag in ticket.tags + list(set(names))})
        return json.dumps([ticket.tags[0], SIZE, PROJECT.read_text()[:9]])

    @query(shard_by="user")
    def is_fresh(self, user: str) -> bool:
        return user in self.tickets and datetime.now() - self.tickets[user].opened < timedelta(minutes=5)  # noqa: DTZ005


class Calling(Machine):
    @command
    def act(self, name: str) -> None:
        socket.create_connection(("127.0.0.1", 1))


class Writing(Machine):
    @command
    def act(self, name: str) -> None:
        TARGET.write_text(name)


class Hushed(Machine):
    @command
    def act(self, name: str) -> None:
        with suppress(Exception):
            TARGET.write_text(name)


class Wrapping(Machine):
    @command
    def act(self, name: str) -> None:
        try:
            TARGET.write_text(name)
        except Exception as error:
            raise ValueError("not saved") from error


class Wandering(Desk):
    """Depends on the order of a set, which hides no dependence on the working directory."""

    @command(shard_by="user")
    def exists(self, user: str, path: str) -> bool:
        return Path(path).exists()


class Coupon(Machine):
    until: float = 0

    @command
    def issue(self) -> None:
        self.until = time.monotonic() + 77

    @command
    def redeem(self) -> float:
        left = round(self.until - time.monotonic(), 6)
        return 1 / left if left >= 0 else 0
