"""The classes of each state machine that a plan can name."""

from collections.abc import Mapping, Sequence

from jepsen_like.faults import MachineName
from jepsen_like.sim.machines.journals import Journals
from jepsen_like.sim.machines.kv_unversioned_edit import Mended
from jepsen_like.sim.machines.kv_v1 import Store
from jepsen_like.sim.machines.kv_v2 import Migrated
from jepsen_like.sim.machines.sql import Tables, WiderTables
from jepsen_like.sim.machines.topics import Records
from raftlog.machine.state_machine import StateMachine

CLASSES: Mapping[MachineName, Sequence[type[StateMachine]]] = {
    "key-value": (Store, Mended, Migrated),
    "sql": (Tables, WiderTables),
    "topics": (Records,),
    "journals": (Journals,),
}
"""The classes of each state machine in upgrade order. The key is also the `spec` of an added group."""
RECORD_GROUP = "record-group"
"""The `spec` of the record groups of spread topics."""
