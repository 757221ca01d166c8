"""Random statements give the same answers and leave the same file on all replicas, also under faults."""

from collections import Counter
from pathlib import Path
from random import Random

import pytest

from jepsen_like import simulate
from raftlog import Kind, encode_call
from raftlog.checks.command_log import CommandLog
from raftlog.machine.applying.applier import Applier
from raftlog.sql.authorizer import STEPS_PER_CHECK
from raftlog.sql.command_limits import MIGRATION_STEP_FACTOR
from statemachines.sql import Sql, Statement
from tests.statemachines.sql.random_statements import BEGINNING, Impatient, random_statements
from tests.support.seeds import few

BEGIN = [Statement(text) for text in BEGINNING]


@pytest.mark.slow
@pytest.mark.parametrize("seed", few(range(40), quick=2, sample=3))
def test_copied_and_restored_databases_stay_equal(seed: int, tmp_path: Path) -> None:
    random = Random(seed)
    commands = [encode_call(Impatient.execute, BEGIN)]
    for _ in range(150):
        method = Impatient.execute_each if random.random() < 0.3 else Impatient.execute
        commands.append(encode_call(method, random_statements(random)))
    lived, copied, restored = (Applier(Impatient, folder=tmp_path) for _ in range(3))
    views, ended = [], Counter[Kind]()
    for entry in CommandLog(commands).entries():
        match random.randrange(8):
            case 0:
                restored = Applier(Impatient, folder=tmp_path)
                restored.restore(lived.write(lived.capture()))
            case 1:
                views.append(copied.capture())
            case 2 if views:
                assert b"".join(copied.write(views.pop()))
            case 3:
                assert b"".join(lived.write(lived.capture())) == b"".join(restored.write(restored.capture()))
        results = lived.apply(entry)
        assert copied.apply(entry) == restored.apply(entry) == results, f"{entry.index} of seed {seed}"
        ended.update(result.kind for result in results)
    assert b"".join(lived.write(lived.capture())) == b"".join(copied.write(copied.capture()))
    assert ended[Kind.OK] > 50
    assert ended.keys() == {Kind.OK, Kind.ERROR}


class Traced(Sql):
    """Stops an endless insert at SQLite's first count of steps, even after a change of the schema.

    Each row's defaults call Python, which is slow while a simulation traces side effects.
    """

    max_steps = STEPS_PER_CHECK // MIGRATION_STEP_FACTOR - 1


@pytest.mark.medium
@pytest.mark.parametrize(
    "seeds, span",
    [
        ([1], "5s"),
        pytest.param(2, "15s", marks=pytest.mark.accept),
        pytest.param(20, "30s", marks=pytest.mark.accept),
    ],
)
def test_replicas_agree_under_faults(seeds: int | list[int], span: str) -> None:
    async def workload(client, random):
        if not client.shared:
            client.shared["begun"] = True
            await client.call(Traced.execute, BEGIN)
        method = random.choice((Traced.execute, Traced.execute_each, Traced.select))
        await client.call(method, random_statements(random))

    simulate(Traced, workload, seeds=seeds, span=span, slow=None)
