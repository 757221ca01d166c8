"""The access lists of docs/security.md grant what the page says."""

import re
from pathlib import Path

import pytest

from raftlog.server.access.access_list import read_access_list
from tests.docs.hosts import Hosts
from tests.docs.pages import blocks


def test_the_access_lists_grant_the_described_roles(tmp_path: Path) -> None:
    granted = []
    for block in blocks("security", "toml"):
        (tmp_path / "access.toml").write_text(block)
        names = read_access_list(tmp_path / "access.toml").names
        granted.append({name: str(rights) for name, rights in names.items()})
    assert granted == [
        {"ops": "admin", "shop": "write", "*": "read"},
        {"shop": "write:shop", "billing": "read:kv/shop/*"},
    ]


@pytest.mark.real
@pytest.mark.slow
def test_a_new_certificate_and_a_token_get_their_roles(tmp_path: Path) -> None:
    hosts = Hosts(tmp_path)
    hosts.log_in()
    hosts.run(*blocks("deployment#1-create-certificates", "sh"))
    hosts.run(*blocks("security#give-clients-roles", "sh"))
    hosts.run("raftlog cert certs --client guest")
    printed = hosts.run(*blocks("security#tokens", "sh"))
    token, line = re.search(r"TOKEN=(\S+).*(tokens = .*)", printed, re.DOTALL).groups()
    (access,) = blocks("security#give-clients-roles", "toml")
    (tmp_path / "access.toml").write_text(access.replace("[write]", f"[write]\n{line}"))

    def put(client: str, flags: str = "") -> str:
        certificate = f"--tls-cert certs/{client}.pem --tls-key certs/{client}.key"
        return hosts.run(
            f"raftlog kv put greeting hello {certificate} {flags} >&2 && echo done || echo rejected"
        )

    flag = "--access access.toml"
    with hosts.serve(1, flag), hosts.serve(2, flag), hosts.serve(3, flag):
        hosts.run("raftlog status --wait 60s")
        outcomes = put("shop") + put("guest") + put("guest", f"--token={token}")
    assert outcomes.split() == ["done", "rejected", "done"]
