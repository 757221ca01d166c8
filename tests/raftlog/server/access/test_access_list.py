"""Access lists: which role a caller has, and errors in the file."""

import json

import pytest

from raftlog.server.access import (
    Access,
    AccessRole,
    BadAccessList,
    Scope,
    fingerprint,
    identify_caller,
    read_access_list,
)
from tests.support.processes import raftlog

LIST = f"""
[admin]
names = ["n1", "Ops.Example"]
[write]
names = ["shop"]
tokens = ["sha256:{fingerprint("secret")}", "{fingerprint("other").upper()}"]
[read]
names = ["*"]
"""


def by(*names, token=""):
    return identify_caller(names, f"Bearer {token}")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_a_caller_has_the_highest_role_of_its_names_and_its_token(tmp_path, encoding, line_end):
    path = tmp_path / "access.toml"
    path.write_bytes(LIST.replace("\n", line_end).encode(encoding))
    access = Access(path)
    assert access.role(by("x", "ops.example")) is AccessRole.ADMIN
    assert access.role(by("shop")) is AccessRole.WRITE
    assert access.role(by("stranger", token="secret")) is AccessRole.WRITE
    assert access.role(by(token="other")) is AccessRole.WRITE
    assert access.role(by("*")) is access.role(by()) is AccessRole.READ, "a name of * is no wildcard"


def test_limited_roles_of_names_and_token_add_up(tmp_path):
    path = tmp_path / "access.toml"
    path.write_text(
        f"['write:Shop']\nnames = ['a']\n['read:sql']\nnames = ['*']\n"
        f"['write:topics/Orders.eu']\ntokens = ['{fingerprint('t')}']"
    )
    access, caller = Access(path), by("a", token="t")
    assert access.role(caller) is AccessRole.NONE
    assert access.why_denied(caller, AccessRole.WRITE, Scope("topics", "Orders.eu")) is None
    assert access.why_denied(caller, AccessRole.READ, Scope("topics", "orders.eu")).startswith(
        "this needs the role read:topics/orders.eu, and the access list of this node (raftlog serve --access) gives "
        "only the roles write:shop, read:sql, write:topics/Orders.eu to a, the token"
    )
    assert (
        "read: nobody; write:shop: a; read:sql: everyone who can connect; write:topics/Orders.eu: 1 token"
        in str(access)
    )


def test_a_changed_access_list_is_applied_and_an_invalid_one_is_ignored(tmp_path):
    path = tmp_path / "access.toml"
    path.write_text(LIST)
    access = Access(path)
    path.write_text('[admin]\nnames = ["n1"]\n')
    access.reload()
    assert access.role(by("shop")) is AccessRole.NONE
    path.write_text("[admin")
    with pytest.raises(BadAccessList, match="is not valid TOML"):
        access.reload()
    assert access.role(by("n1")) is AccessRole.ADMIN
    path.unlink()
    with pytest.raises(BadAccessList, match="cannot be read"):
        access.reload()
    assert access.role(by("n1")) is AccessRole.ADMIN


@pytest.mark.parametrize(
    "text, says",
    [
        ("[owner]\nnames = ['a']", "the valid sections are"),
        ("# [admin]", "names nobody"),
        ("admin = ['a']", "the valid sections are"),
        ("[admin]\nname = ['a']", "write names"),
        ("[admin]\nnames = 'a'", "write names"),
        ("[admin]\nnames = ['']", "write names"),
        ("[admin]\ntokens = ['secret']", "SHA-256"),
        ("[write:shop]\nnames = ['a']", "write limited roles in quotes"),
        ("['admin:shop']\nnames = ['a']", "admin is for the whole cluster"),
        ("['write:']\nnames = ['a']", "is not a valid name for a state machine"),
        ("['write:*']\nnames = ['a']", "is not a valid name for a state machine"),
        ("['write:topics/']\nnames = ['a']", "the whole name of one topic"),
        ("['write:kv/*/color']\nnames = ['a']", "the whole name of one topic"),
    ],
)
def test_an_invalid_access_list_is_refused_with_its_path_and_error(tmp_path, text, says):
    path = tmp_path / "access.toml"
    path.write_text(text)
    with pytest.raises(BadAccessList, match=says) as refused:
        read_access_list(path)
    assert str(path) in str(refused.value)


def test_without_an_access_list_every_client_has_every_role(tmp_path):
    assert Access().role(by()) is AccessRole.ADMIN
    assert Access(certified=True).role(by()) is AccessRole.NONE
    assert Access(certified=True).role(by("anyone")) is AccessRole.ADMIN
    assert "--tls-mutual" in Access(certified=True).why_denied(by(), AccessRole.READ)


def test_nodes_are_recognised_by_the_hosts_in_their_certificates(tmp_path):
    path = tmp_path / "access.toml"
    path.write_text('[read]\nnames = ["*"]')
    access = Access(path)
    assert access.role(by("n1.raft.example")) is AccessRole.READ, "before it is a member"
    access.nodes = lambda: {"n1.raft.example", "::1"}
    assert access.role(by("x", "N1.raft.example")) is AccessRole.ADMIN
    assert access.role(by("0:0:0:0:0:0:0:1")) is AccessRole.ADMIN, "as Python writes it"
    assert access.role(by("*.raft.example")) is AccessRole.ADMIN
    for other in ("n2.raft.example", "raft.example", "*.example", "*", "*.", "*.1"):
        assert access.role(by(other)) is AccessRole.READ, other


def test_a_new_token_is_accepted_in_the_access_list(tmp_path):
    made = json.loads(raftlog("token", "--json").out)
    told = raftlog("token").out
    path = tmp_path / "access.toml"
    path.write_text(f'[write]\ntokens = ["{made["listed"]}"]\n[read]\n{told.splitlines()[-1]}')
    token = told.splitlines()[1].partition("RAFTLOG_TOKEN=")[2]
    assert (Access(path).role(by(token=made["token"])), Access(path).role(by(token=token))) == (
        AccessRole.WRITE,
        AccessRole.READ,
    )
    path.write_text(f'[write]\ntokens = ["{token}"]')
    with pytest.raises(BadAccessList, match="by their SHA-256"):
        Access(path)
