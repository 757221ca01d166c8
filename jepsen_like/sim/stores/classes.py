"""The classes of each state machine that a plan can name."""

from collections.abc import Mapping, Sequence

from jepsen_like.sim.faults import MachineName
from jepsen_like.sim.stores.first import Store
from jepsen_like.sim.stores.mended import Mended
from jepsen_like.sim.stores.migrated import Migrated
from jepsen_like.sim.stores.records import Records
from jepsen_like.sim.stores.tables import Tables, WiderTables
from raftlog.machine.contract import StateMachine

CLASSES: Mapping[MachineName, Sequence[type[StateMachine]]] = {
    "key-value": (Store, Mended, Migrated),
    "sql": (Tables, WiderTables),
    "topics": (Records,),
}
"""The first one first. The name is the `spec` of a further group."""
