"""The table of standings is consistent, and nothing bypasses it or assigns to the core."""

import ast
import re
from itertools import product

import pytest

from raftlog.node.state.standing import _ALLOWED, Permissions, Standing, standings_of
from tests.support import ROOT

FLAGS = re.compile(
    r"\.(fence|awaits_state|has_stopped_intact|is_between_entries|is_cleared|_restorer|_quarantine)\b"
    r"|queue\.(stopped|is_standby|refused|restore_error|unreadable_index|halt|resume|stand_by|await_state)\b"
    r"|replay\.(mismatch|has_fault|accept)\b|marks\.is_verified|\.has_own_state"
)
CORE = re.compile(r"(.*\.)?_?(raft|state|core)\.")


def sources():
    for package in ("raftlog/node", "raftlog/server", "jepsen_like/injection", "jepsen_like/user"):
        for file in sorted((ROOT / package).rglob("*.py")):
            yield str(file.relative_to(ROOT)), file.read_text()


def test_the_table_has_a_row_of_known_permissions_for_each_standing():
    assert list(_ALLOWED) == list(Standing)
    assert {name for row in _ALLOWED.values() for name in row.split()} == set(Permissions._fields)


def test_no_combination_shows_a_state_that_is_partial_or_in_doubt():
    for holds in product((False, True), repeat=len(Standing)):
        standings, may = standings_of(*holds)
        is_wrong = bool(
            standings & {Standing.FENCED, Standing.DISPUTED, Standing.HALTED, Standing.UNVERIFIED}
        )
        assert may.query == may.run_timers == (standings <= {Standing.QUARANTINED, Standing.OLD_FAULT})
        assert may.save == (
            standings
            <= {
                Standing.QUARANTINED,
                Standing.OLD_FAULT,
                Standing.DISPUTED,
                Standing.OTHER_HASH_SEED,
                Standing.OLD_LEVEL,
            }
        )
        assert may.query <= may.end_reads <= may.inspect <= may.validate <= may.take_calls
        assert may.query <= may.lead <= (may.apply and may.validate and not is_wrong)
        assert may.serve_events == (not is_wrong and Standing.OLD_LEVEL not in standings)
        assert may.attest == (not is_wrong)
        assert may.vouch == (not is_wrong and Standing.QUARANTINED not in standings)
        assert may.share == standings.isdisjoint({Standing.FENCED, Standing.DISPUTED})
        assert may.compact == (Standing.OLD_FAULT not in standings)


def test_only_the_owner_reads_the_facts_behind_a_standing():
    outside = ((name, text) for name, text in sources() if not name.startswith("raftlog/node/state/"))
    assert [(name, found[0]) for name, text in outside if (found := FLAGS.search(text))] == []


@pytest.mark.medium
def test_no_driver_assigns_a_field_of_the_core():
    assigned = [
        (name, ast.unparse(node))
        for name, text in sources()
        if re.search(r"(\b|_)raft\b", text)
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Attribute)
        and isinstance(node.ctx, ast.Store)
        and CORE.match(ast.unparse(node))
    ]
    assert assigned == []
