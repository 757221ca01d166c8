"""The access lists of docs/security.md grant what the page says."""

from pathlib import Path

from raftlog.server.access.access_list import read_access_list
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
