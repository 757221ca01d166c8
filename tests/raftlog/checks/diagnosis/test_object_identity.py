"""Which literals a state machine may compare with `is`."""

import ast

import pytest

from raftlog.checks.diagnosis.object_identity import _compared


@pytest.mark.parametrize(
    "literal,reported",
    [
        ("0", ["the int 0"]),
        ("1", ["the int 1"]),
        ("0.0", ["the float 0.0"]),
        ("2", ["the int 2"]),
        ("None", []),
        ("True", []),
        ("False", []),
        ("...", []),
    ],
)
def test_only_singletons_may_be_compared_by_identity(literal: str, reported: list[str]) -> None:
    comparison = ast.parse(f"x is {literal}", mode="eval").body
    assert isinstance(comparison, ast.Compare)
    assert list(_compared(comparison, (), {})) == reported
