"""A slow and obvious model of the roles in `docs/security.md`, and generators of access lists, callers and requests.

The model shares no code with `raftlog.server.access`. A request lists its `Need`s, and is allowed if the caller has a
`Grant` that covers each need. The generated names resemble each other, so that a comparison by prefix goes wrong.
"""

import hashlib
import json
from typing import NamedTuple

import pytest

from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.builtin.timer_table import Timers
from raftlog.machine.calls import encode_call
from raftlog.machine.state_machine import MACHINE, SESSIONS, TIMERS
from raftlog.server.access import Access, BadAccessList, Permit, identify_caller
from statemachines.kv import DeletePrefix, Get, IfValue, KeyValue, Put
from statemachines.topics.machine import Topics
from tests.support.tally import Tally

ROLES = ("read", "write", "admin")
"""Each role includes the earlier ones."""
MACHINES = {"a": KeyValue, "ab": KeyValue, "b": KeyValue, "a-t": Topics, "ba": Tally}
SHARDED, SHARDS = "b", 2
KEYS = ("", "k", "k/", "k/1", "k/1/x", "k/2", "k1", "K/1", "k*", "*", "x/k/1")
PARTS = {
    KeyValue: ("*", "k*", "k/*", "k/1*", "k/1/*", "K*", "k", "k/1"),
    Topics: ("k", "k1", "K", "k*", "group:k", "group:k1", "transaction:k"),
    Tally: ("k", "k*", "*"),
}
TOPIC_NAMES = ("k", "k1", "k12", "K")
NODE_HOST = "n1.example"
NAMES = ("shop", "shop2", "sho", "ops")
TOKENS = ("shop", "secret", "secret2")
INVALID_SECTIONS = ("admin:a", "write:b.0", "write:a/k*/1", "write:", "root")


class Grant(NamedTuple):
    """One entry of an access list. Exactly one of `name` and `token` is set."""

    role: str
    machine: str | None
    part: str | None
    name: str | None
    token: str | None


class Credentials(NamedTuple):
    names: tuple[str, ...]
    token: str | None


class Need(NamedTuple):
    """A role that a request needs: for the cluster, or for the whole of `machine` unless a later field is set."""

    role: str
    machine: str | None = None
    key: str | None = None
    """A key, or a prefix of keys."""
    item: str | None = None
    """A topic, a consumer group or a transactional id, as a role names it."""
    anywhere: bool = False
    """Whether a role for any part is enough."""


class Request(NamedTuple):
    """An encoded call, and the roles that the manual requires for the call."""

    text: str
    body: bytes
    is_query: bool
    needs: list[Need]
    table: int = MACHINE


def covers(grant, need):
    if ROLES.index(grant.role) < ROLES.index(need.role):
        return False
    if grant.machine is None:
        return True
    if need.machine is None:
        return need.anywhere
    if grant.machine != need.machine:
        return False
    if grant.part is None or need.anywhere:
        return True
    if need.key is not None:
        return grant.part.endswith("*") and need.key.startswith(grant.part.removesuffix("*"))
    return grant.part == need.item


class Policy:
    """A generated access list, both as the model's grants and as a real `Access`."""

    def __init__(self, random, path):
        self._random, self._path = random, path
        self._write_valid_list()
        self.access = Access(path)
        self.access.nodes = lambda: {NODE_HOST}

    def allows(self, credentials, *needs):
        """Return whether the model allows a request with these needs."""
        if NODE_HOST in credentials.names:
            return True
        own = [
            grant
            for grant in self.grants
            if grant.name in ("*", *credentials.names) or (grant.token and grant.token == credentials.token)
        ]
        return all(any(covers(grant, need) for grant in own) for need in needs)

    def permit(self, credentials):
        header = f"Bearer {credentials.token}" if credentials.token else ""
        return Permit(self.access, identify_caller(credentials.names, header))

    def reload(self):
        """Replace the file. An invalid file, which would make everyone an administrator, changes nothing."""
        if self._random.random() < 0.8:
            self._write_valid_list()
            self.access.reload()
            return
        section = self._random.choice(INVALID_SECTIONS)
        self._path.write_text(f'[admin]\nnames = ["*"]\n["{section}"]\nnames = ["shop"]\n')
        with pytest.raises(BadAccessList):
            self.access.reload()

    def _write_valid_list(self):
        self.grants = [_generate_grant(self._random) for _ in range(self._random.choice((1, 4, 10, 25)))]
        sections = {}
        for role, machine, part, name, token in self.grants:
            title = role + (f":{machine}" if machine else "") + (f"/{part}" if part else "")
            section = sections.setdefault(title, {"names": [], "tokens": []})
            if token:
                section["tokens"].append(f"sha256:{hashlib.sha256(token.encode()).hexdigest()}")
            else:
                section["names"].append(name)
        self._path.write_text(
            "".join(
                f'["{title}"]\nnames = {json.dumps(section["names"])}\ntokens = {json.dumps(section["tokens"])}\n'
                for title, section in sections.items()
            )
        )


def _generate_grant(random):
    holder = random.choice([*((name, None) for name in (*NAMES, "*")), *((None, token) for token in TOKENS)])
    if random.random() < 0.08:
        return Grant(random.choice(ROLES), None, None, *holder)
    machine = random.choice(list(MACHINES))
    part = random.choice(PARTS[MACHINES[machine]]) if random.random() < 0.7 else None
    return Grant(random.choice(("read", "write")), machine, part, *holder)


def generate_credentials(random):
    names = random.sample(NAMES, random.choice((0, 1, 1, 2)))
    if random.random() < 0.15:
        names.append(random.choice((NODE_HOST, "n1", f"x{NODE_HOST}", f"{NODE_HOST}.org", "*.example.org")))
    return Credentials(tuple(names), random.choice((None, None, "unlisted", *TOKENS)))


def generate_group_name(random):
    """Return the name of a state machine, and the name of one of its groups."""
    machine = random.choice(list(MACHINES))
    return machine, f"{machine}.{random.randrange(SHARDS)}" if machine == SHARDED else machine


def generate_request(random, machine, value=b""):
    """Return a request to a state machine. A request that writes a key writes `value`."""
    key, other_key = random.choice(KEYS), random.choice(KEYS)
    name, other_name = random.choice(TOPIC_NAMES), random.choice(TOPIC_NAMES)

    def read(**what):
        return Need("read", machine, **what)

    def write(**what):
        return Need("write", machine, **what)

    # Each row has a method, its arguments and its needs.
    calls = {
        KeyValue: [
            (KeyValue.get, [key], [read(key=key)]),
            (KeyValue.scan, [key], [read(key=key)]),
            (KeyValue.get_many, [[key, other_key]], [read(key=key), read(key=other_key)]),
            (KeyValue.put, [key, value], [write(key=key)]),
            (KeyValue.delete_prefix, [key], [write(key=key)]),
            (
                KeyValue.put_many,
                [[Put(key, value), Put(other_key, value)]],
                [write(key=key), write(key=other_key)],
            ),
            (
                KeyValue.txn,
                [[IfValue(key, "==", None)], [Put(other_key, value)]],
                [read(key=key), write(key=other_key)],
            ),
            (
                KeyValue.txn,
                [[], [Get(key)], [DeletePrefix(other_key)]],
                [read(key=key), write(key=other_key)],
            ),
            (
                KeyValue.txn,
                [[], [Get(key)]],
                [read(key=key), write(anywhere=True)],
            ),  # a command, which only reads
            (KeyValue.txn, [[], [Put(key, value, lease=1)]], [write()]),
            (KeyValue.revoke_lease, [1], [write()]),
            (KeyValue.lease_info, [1], [read()]),
        ],
        Topics: [
            (Topics.delete, [name], [write(item=name)]),
            (Topics.delete, [f"group:{name}"], [write()]),  # a role for a group gives nothing for topics
            (Topics.topics, [[name, other_name]], [read(item=name), read(item=other_name)]),
            (Topics.topics, [None], [read()]),
            (Topics.delete_group, [name], [write(item=f"group:{name}")]),
            (Topics.groups, [[name]], [read(item=f"group:{name}")]),
            (Topics.transactions, [[name]], [read(item=f"transaction:{name}")]),
        ],
        Tally: [(Tally.add, [key, 1], [write()]), (Tally.read, [key], [read()])],
    }[MACHINES[machine]]
    table = MACHINE
    if random.random() < 0.2:
        table, *call = random.choice(
            [
                (SESSIONS, Sessions.open, [], [write(anywhere=True)]),
                (SESSIONS, Sessions.expire, [], [Need("write")]),
                (SESSIONS, Sessions.count, [], [Need("read")]),
                (TIMERS, Timers.resume, [], [Need("write")]),
                (TIMERS, Timers.pending, [1], [Need("admin")]),
            ]
        )
        calls = [call]
    method, arguments, needs = random.choice(calls)
    text = f"{method.call.where}{tuple(arguments)} in {machine}"
    return Request(text, encode_call(method, *arguments), method.call.is_query, needs, table)


def need_of_subscription(machine, prefix):
    """Return the need of a subscription. A subscription without a prefix needs the whole state machine."""
    return Need("read", machine, key=prefix or None)
