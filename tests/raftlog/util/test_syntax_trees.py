"""A parse survives the error that overlapping parses cause in some builds of Python."""

import ast
from unittest.mock import patch

import pytest

from raftlog.util.syntax_trees import parse_source


def test_only_a_system_error_is_retried() -> None:
    tree, overlap = ast.parse("x = 1"), SystemError("AST constructor recursion depth mismatch")
    with patch("ast.parse", side_effect=[overlap, overlap, tree]):
        assert parse_source("x = 1") is tree
    with pytest.raises(SyntaxError, match=r"app\.py"):
        parse_source("x =", "app.py")
