"""Rules, views and messages for the tests of single invariants."""

from typing import Any

from jepsen_like.sim.invariants.core_view import CoreView
from jepsen_like.sim.invariants.rules.responses import ResponseRules
from raftlog.core.ids import NodeId
from raftlog.core.leadership.progress import Progress
from raftlog.core.message import Envelope
from tests.raftlog.core.core_factory import GROUP, N1, N2, node


def rules_and_view(*, leads: bool = False) -> tuple[ResponseRules, CoreView]:
    """Node 1 in term 2 with the log 1@1 2@1 3@2, of which two entries are committed, and the rules that check it."""
    core = node(leads=leads)
    core.state.votes_refused_until = 0
    answers = ResponseRules()
    answers.started(N1, CoreView(core))
    return answers, CoreView(core)


def message(kind: type[Envelope], *, to: NodeId = N2, term: int = 2, **fields: Any) -> Any:
    sender = N1 if to == N2 else N2
    return kind(group=GROUP, sender=sender, to=to, term=term, **fields)


def progress(view: CoreView) -> Progress:
    """Node 1's progress of node 2."""
    assert view.progress is not None, "it leads"
    return view.progress[N2]
