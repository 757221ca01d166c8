"""The commands of `raftlog placement` that the guide does not show work on real nodes."""

import pytest

from tests.docs.reader import follow

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_state_machine_keeps_its_data_while_an_operator_moves_it(tmp_path):
    assert follow("tests/integration/placement/shell_session.md", tmp_path) == 1
