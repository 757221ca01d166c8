"""The classes of each state machine that a plan can name."""

from collections.abc import Mapping, Sequence

from jepsen_like.faults import MachineName
from jepsen_like.sim.machines.codes import declared_code
from jepsen_like.sim.machines.combined import CombinedJournals, MigratedJournals, NewerRecords
from jepsen_like.sim.machines.combined_edit import DearerJournals, DearerMigratedJournals
from jepsen_like.sim.machines.journals import Journals
from jepsen_like.sim.machines.kv_unversioned_edit import Mended
from jepsen_like.sim.machines.kv_v1 import Store
from jepsen_like.sim.machines.kv_v2 import Migrated
from jepsen_like.sim.machines.sql import Tables, WiderTables
from jepsen_like.sim.machines.table_journals import MigratedTableJournals, TableJournals
from jepsen_like.sim.machines.table_journals_edit import DearerMigratedTableJournals, DearerTableJournals
from jepsen_like.sim.machines.topics import Records
from jepsen_like.sim.plan import Plan
from raftlog.machine.code.sources import declare_code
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
_COMBINED_CLASSES: Mapping[MachineName, Sequence[type[StateMachine]]] = {
    **CLASSES,
    "key-value": (Store, Mended, Migrated, Migrated),
    "topics": (Records, Records, NewerRecords, NewerRecords),
    "journals": (CombinedJournals, DearerJournals, MigratedJournals, DearerMigratedJournals),
}
"""Version 1, an edit of it, version 2, and an edit of that. A host has one index for all its state machines."""
_TABLE_CLASSES: Mapping[MachineName, Sequence[type[StateMachine]]] = {
    **_COMBINED_CLASSES,
    "journals": (TableJournals, DearerTableJournals, MigratedTableJournals, DearerMigratedTableJournals),
}

for _classes in (*CLASSES.values(), *_COMBINED_CLASSES.values(), _TABLE_CLASSES["journals"]):
    for _kind in _classes:
        declare_code(_kind, declared_code(_kind))  # for the readers of archives and directories


def classes_for(plan: Plan) -> Mapping[MachineName, Sequence[type[StateMachine]]]:
    """Return the classes of a plan. In a combined plan, every state machine has two versions."""
    if plan.has_feature("tables"):
        return _TABLE_CLASSES
    return _COMBINED_CLASSES if plan.is_combined else CLASSES
