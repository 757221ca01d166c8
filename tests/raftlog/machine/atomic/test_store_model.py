"""The simulator's random programs on one instance. These tests must find the planted bugs of atomic classes."""

from collections import Counter
from random import Random

import pytest

from jepsen_like.sim.machines.shelf_model import ShelfModel, outcome_of
from jepsen_like.sim.machines.shelves import Shelves, Step
from jepsen_like.sim.node.disks.table_files import damage_records, small_buffers
from raftlog import Context, MachineError
from raftlog.core.versions import LEVEL
from raftlog.extend import LocalFailure
from raftlog.machine.atomic.store import store_of
from raftlog.machine.calls import decode_result, encode_call
from raftlog.past.levels import RELEASE_0_6


def checked_machine(commands: int, level: int = LEVEL) -> Shelves:
    machine, random, models = Shelves(), Random(1), {key: ShelfModel(key) for key in "ab"}
    for key in random.choices("ab", k=commands):
        program, context = models[key].generate(random, 12), Context(level=level)
        models[key], expected = models[key].after(program)
        try:
            result = machine.apply(encode_call(Shelves.run, *program), context)
            outcome = outcome_of(decode_result(Shelves.run, result))
        except MachineError as error:
            outcome = outcome_of(error)
        except ZeroDivisionError, TypeError:
            outcome = "MachineFault", None
        assert outcome == expected, program
        assert machine.read_shelf(key) == models[key].shelf._replace(rung=0), program
        assert program.ending == "returns" or not (context.emitted or context.timer_changes), program
    return machine


def test_programs_and_a_snapshot_match_the_model() -> None:
    with small_buffers(Counter()):
        checked_machine(150, RELEASE_0_6 - 1)
        machine, restored = checked_machine(150), Shelves()
        restored.restore(machine.write(machine.capture()), machine.version)
        assert [restored.read_shelf(key) for key in "ab"] == [machine.read_shelf(key) for key in "ab"]


@pytest.mark.parametrize("how", ["flip", "lose"])
def test_damage_never_becomes_a_result(how) -> None:
    with small_buffers(Counter()):
        machine = checked_machine(30)
        machine.run(Context(), "c", 0, [Step("put", slot, 1) for slot in range(50)], "returns")
        assert damage_records(store_of(machine), how)
        with pytest.raises(LocalFailure):
            all(("c", slot) in machine.boxes for slot in range(50))
