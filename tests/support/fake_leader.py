"""`FakeLeader`: the parts of a leader's core that `Switching` and `Marks` use, for their model tests."""

from random import Random
from types import SimpleNamespace

from msgspec.structs import replace

from jepsen_like.sim.notation import membership
from raftlog.core.constraints import Constraints
from raftlog.core.ids import NOTHING, EntryId
from raftlog.core.ready import Proposed, TransferBegun
from raftlog.core.settings import Settings

_SIX = membership(["voters=n1..n6"])
_MEMBERSHIPS = (
    replace(_SIX, voters=(1, 2, 3), learners=(4, 5, 6)),
    replace(_SIX, voters=(1, 2, 3, 4), learners=(5, 6)),
    replace(_SIX, voters=(1, 2, 3, 4, 5), learners=(6,)),
    replace(_SIX, voters=(1, 2, 3), outgoing=(1, 4, 5), learners=(6,)),
)


class FakeLeader:
    """Node 1 of six in term 2, with random voters and silent peers. `actions` lists its payloads and successors."""

    def __init__(self, random: Random) -> None:
        members, disk = random.choice(_MEMBERSHIPS), SimpleNamespace(full=False)
        self.state = SimpleNamespace(
            node=1, term=2, membership=members, settings=Settings(), snapshot=NOTHING, disk=disk
        )
        self.state.constraints, self.state.is_behind_gate = Constraints(), False
        self.state.memberships = [SimpleNamespace(index=0, membership=members)]
        self.voters = {*members.voters, *members.outgoing}
        self.silent = set(random.sample(range(2, 7), 2))
        peers = [SimpleNamespace(id=id, silent=id in self.silent) for id in range(2, 7)]
        self.role = SimpleNamespace(transfer_target=None, peers=peers)
        self.last, self.holds_log, self.actions = EntryId(2, 9), False, []

    def is_quorum(self, nodes) -> bool:
        halves = self.state.membership.voters, self.state.membership.outgoing
        return all(2 * len({*nodes} & {*half}) > len(half) for half in halves if half)

    def constrain(self, *, holds_log: bool) -> None:
        self.holds_log = holds_log

    def propose_no_op(self, payload, now) -> Proposed:
        self.actions.append(payload)
        self.last = EntryId(self.state.term, self.last.index + 1)
        return Proposed(self.last)

    def transfer(self, successor, now, *, even_if_unfit) -> TransferBegun:
        self.actions.append(successor)
        return TransferBegun(successor)
