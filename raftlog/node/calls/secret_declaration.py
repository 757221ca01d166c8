"""`SecretDeclaration`: the command with which a leader gives all replicas the same secret and Python hash seed.

Commands derive their random values from the secret, so replicas agree on values that no client can predict.
`raftlog.node.hash_seeds` explains the seed.
"""

from typing import Final

from raftlog.core.entry import Command
from raftlog.core.group_list import GroupList
from raftlog.core.ids import META_GROUP, Term
from raftlog.core.raft import Raft
from raftlog.core.versions import LOGS_SECRETS
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.secret_table import declaration_of
from raftlog.machine.code.sources import BUNDLED
from raftlog.node.context import GroupContext

_SECRET_WORDS: Final = 4
"""The length of a secret in units of 64 bits."""


class SecretDeclaration:
    """Declares 32 random bytes once per term, if the group's class is a user's.

    The declaration also has the hash seed. Group 0's leader chooses the seed, so a ready-made class in that group gets
    one declaration as soon as the cluster has a user's class. The leader of another group declares the cluster's seed
    once it runs with that seed, because it would otherwise stop applying.

    Invariant: from `LOGS_SECRETS` on, a declaration precedes this leader's other commands in the log. The leader reads
    the level from its newest membership, committed or not, which is the level at which its next entry will run.
    """

    def __init__(self, context: GroupContext, raft: Raft, applier: Applier) -> None:
        self._context = context
        self._seeds = context.hash_seeds
        self._raft = raft
        self._applier = applier
        self._has_user_class = bool(applier.gate.code.id)
        self._is_group_0 = raft.state.group == META_GROUP
        self.may_be_due = self._has_user_class or self._is_group_0
        """False if this group never needs a declaration."""
        self.declared_in: Term = 0
        """The last term in which this node has proposed `due_declaration`."""
        self._has_seed = False
        """Whether the last `due_declaration` had a seed."""
        self._searched: tuple[GroupList | None, bool] = None, False

    def due_declaration(self) -> Command | None:
        """Return the command that this node must propose before any other, or None."""
        state, seal, table = self._raft.state, self._applier.seal, self._applier.tables.secrets
        if not self._raft.leads or state.membership.versions.level < LOGS_SECRETS:
            return None
        if seal is not None and not seal.is_released:
            self.declared_in = 0  # the seal may have rejected the declaration, and may be lifted
            return None
        is_new_term = self.declared_in != state.term
        # Declare a missing seed once per term, as soon as this node has a seed to offer.
        lacks_seed = not table.hash_seed and (is_new_term or not self._has_seed) and self._offers_seed
        if self._has_user_class and seal is None:
            is_due = is_new_term or lacks_seed
        else:  # no user's commands run here, but group 0 still chooses the seed for the other groups
            lacks_secret = is_new_term and not table.secret
            is_due = self._is_group_0 and (lacks_secret or lacks_seed) and self._cluster_has_user_class
        if not is_due:
            return None
        self.declared_in, self._has_seed = 0, lacks_seed
        entropy, seeds = self._context.clock.entropy, self._seeds
        secret = b"".join(entropy().to_bytes(8) for _ in range(_SECRET_WORDS))
        seed = lacks_seed and (seeds.of_cluster or seeds.own or 1 + entropy() % 0xFFFF_FFFF)
        return declaration_of(secret, int(seed))

    @property
    def holds_commands(self) -> bool:
        """Whether this leader cannot declare the seed yet, in a group that has never run commands without a seed.

        A group of an earlier release goes on as before, so that its nodes can restart one at a time.
        """
        seeds = self._seeds
        if self._is_group_0 or not (self._has_user_class and seeds.may_restart):
            return False
        if self._applier.tables.secrets.hash_seed or self._offers_seed:
            return False
        own = self._context.wal.listed.find(self._raft.state.group)
        is_new = (
            own is not None and own.membership.versions.level >= LOGS_SECRETS and _names_user_class(own.spec)
        )
        return is_new and (seeds.awaits_restart or seeds.is_choice_due)

    @property
    def _offers_seed(self) -> bool:
        seeds = self._seeds
        if self._is_group_0:
            return seeds.may_restart or bool(seeds.own)
        return seeds.of_cluster == seeds.own != 0

    @property
    def _cluster_has_user_class(self) -> bool:
        if (listed := self._context.wal.listed) is not self._searched[0]:
            self._searched = listed, any(_names_user_class(group.spec) for group in listed.groups)
        return self._has_user_class or self._searched[1]


def _names_user_class(spec: str) -> bool:
    return spec.partition(".")[0] not in BUNDLED
