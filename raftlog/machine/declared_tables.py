"""The tables that a class annotates, with their types."""

from typing import Any, get_args

from raftlog.machine.saving.marks import without_marks
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, state_annotations
from raftlog.machine.values.type_tree import is_table


def declared_tables(machine: type[StateMachine]) -> dict[str, tuple[Any, ...]]:
    """Return the types of the key and the value of each `Table` that a class annotates."""
    if not issubclass(machine, Machine) or machine._state is None or not machine._state.table_names:
        return {}
    state, annotations = machine._state, state_annotations(machine)
    return {
        name: get_args(state.saved_types[name])
        for name in state.table_names
        if is_table(without_marks(annotations.get(name)))
    }
