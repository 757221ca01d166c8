"""A command's result does not depend on when its transaction forgets rows, and its memory is bounded."""

import datetime as dt
import tracemalloc
from dataclasses import dataclass, field
from functools import cached_property

import pytest

from raftlog import Context, Machine, Table, TableLimitExceeded, command, encode_call, query
from raftlog.core.versions import LEVEL
from raftlog.machine.atomic import limits
from raftlog.machine.state_kinds import manage


def error_of_large_change(level: int, *, keeps_garbage: bool) -> str:
    garbage = []  # stands for a reference cycle that one replica has not collected yet

    class Lists(Machine):
        rows: Table[int, list[int]]

        @command
        def extend_all(self) -> None:
            garbage.extend(row for row in self.rows.values() if keeps_garbage)
            for key, row in reversed(self.rows.items()):
                row += range(key)

    machine = Lists()
    manage(machine, level)
    machine.rows.update({key: [] for key in range(100)})
    with pytest.raises(TableLimitExceeded) as caught:
        machine.extend_all()
    return str(caught.value)


@pytest.mark.parametrize("level", [10, 11, LEVEL])
def test_the_limit_error_does_not_depend_on_garbage_collection(level, monkeypatch) -> None:
    monkeypatch.setattr(limits, "MAX_CHANGED_BYTES", 10_000)
    assert error_of_large_change(level, keeps_garbage=True) == error_of_large_change(
        level, keeps_garbage=False
    )


LARGE, ROWS = 50_000, 200
NEVER = dt.datetime.fromisoformat("9999-12-31T23:59:59-05:00")


@dataclass
class File:
    data: bytes = b""
    tags: list[int] = field(default_factory=list)
    share: float = 0
    is_open = False

    def __post_init__(self):
        self.chunks = []

    @cached_property
    def size(self):
        return len(self.data)


def run(place, script, *, size=0, level=11, folder=None):
    """Run a script under a limit of ten large rows. Return the state, the error and the peak memory."""

    def play(machine, old=None):
        exec(script, globals() | {"files": machine.files, "times": machine.times, "old": old and old.files})  # noqa: S102

    class Files(Machine):
        files: Table[int, File]
        times: Table[tuple[dt.datetime], None]
        migrate = play

        @command
        def change(self) -> None:
            play(self)

        @query
        def read(self) -> None:
            play(self)

    machine, error = Files(), None
    manage(machine, max(level, 11))
    machine.use_scratch_folder(folder)
    machine.files.update((key, File(bytes(size))) for key in range(ROWS))
    machine.capture()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "MAX_CHANGED_BYTES", 10 * LARGE)
        patch.setattr(limits, "MAX_ROW_BYTES", 2 * LARGE)
        tracemalloc.start()
        try:
            if place == "migration":
                old, machine = machine, Files()
                manage(machine, level)
                machine.use_scratch_folder(folder)
                old.migrate_in_transaction(lambda: machine._succeed(old))
            elif place == "query":
                machine.read()
            elif level < 11:
                machine.apply(encode_call(Files.change), Context(level=level))
            else:
                machine.change()
        except (TableLimitExceeded, TypeError, OverflowError) as raised:
            error = raised
        finally:
            peak = tracemalloc.get_traced_memory()[1]
            tracemalloc.stop()
    return machine, error, peak


@pytest.mark.parametrize(
    "script",
    [
        "for key in range(2 * ROWS): files[key] = File(bytes(LARGE * (key > ROWS)))",
        "for file in files.values(): file.data = bytes(LARGE)",
        "for size in 1, LARGE:\n for key in files: files[key] = File(bytes(size))",
        "for size in 1, LARGE:\n for key in files: files[key].data = bytes(size)",
        "for key, file in files.items(): list(files.range(key, key + 12)); file.data = bytes(LARGE)",
    ],
)
@pytest.mark.parametrize("level", [11, LEVEL])
def test_a_command_meets_the_limit_before_it_holds_much_more(script, level):
    _, error, peak = run("command", script, level=level)
    assert error.part == "changes"
    assert peak < 50 * LARGE


@pytest.mark.parametrize(
    "place, size, script",
    [
        ("command", LARGE, "for file in files.values(): file.data = b''"),
        ("command", 0, "for file in files.values(): file.chunks.append(bytes(LARGE))"),
        ("command", LARGE, "for key in [*files] * 2: files[key].size"),
        (
            "command",
            LARGE,
            "for key, file in files.items(): file.share = 1.0; files[key ^ 1]; file.share = 0.0",
        ),
        ("query", LARGE, "for file in files.values(): file.tags.append(1)"),
        ("query", LARGE, "tags = [file.tags for file in files.values()]; files[0]"),
        ("migration", LARGE, "for key, file in old.items(): files[key] = File(file.data, file.tags, 1.0)"),
        ("migration", LARGE, "for key in [*files] * 2: files[key] = File(files[key].data, (1,))"),
    ],
)
@pytest.mark.parametrize("level", [11, LEVEL])
def test_a_pass_over_more_than_the_limit_ends_in_little_memory(place, size, script, level, tmp_path):
    _, error, peak = run(place, script, size=size, level=level, folder=tmp_path)
    if level == LEVEL and "chunks" in script:
        assert error.part == "changes"
    else:
        assert error is None
    assert peak < 70 * LARGE


@pytest.mark.parametrize("place", ["command", "query", "migration"])
def test_a_change_that_was_given_up_is_never_silently_missing(place):
    first_pass = "for file in files.values(): file.chunks.append(1)\n"
    assert "cannot fetch a row of Files.files again" in str(
        run(place, first_pass + "files[0]", size=LARGE)[1]
    )
    script = first_pass + "files[0] = File()\nfor key in range(1, 50): del files[key]\nfiles[0]"
    assert run(place, script, size=LARGE)[1] is None


@pytest.mark.parametrize(
    "place, script",
    [
        ("command", "first = files[0]\nfor file in files.values(): file.chunks.append(1)"),
        (
            "migration",
            "first = old[0]\nfor key, file in old.items(): files[key] = File(file.data, file.tags, 1.0)",
        ),
        ("query", "first, *others = files.values()"),
    ],
)
def test_a_late_change_through_a_reference_counts_beyond_the_limit(place, script):
    check = "\nassert files[0].tags == [7]" * (place == "query")
    machine, error, _ = run(place, f"{script}\nfirst.tags.append(7){check}", size=LARGE)
    assert (error, machine.files[0].tags) == (None, [7] * (place != "query"))


@pytest.mark.parametrize("place", ["command", "migration"])
@pytest.mark.parametrize("value", ["bytes(3 * LARGE)", "object()"])
@pytest.mark.parametrize("level", [11, LEVEL])
def test_a_call_may_correct_a_row_after_a_sweep(place, value, level):
    script = f"files[0].data = {value}; list(files.values())"
    assert run(place, script, level=level)[1] is not None
    assert run(place, f"{script}; files[0].data = b'a'", level=level)[0].files[0].data == b"a"


@pytest.mark.parametrize(
    "script, old_error, new_error",
    [
        ("files[0].is_open = True", None, TypeError),
        ("files[0].chunks = None; list(files.range(1)); len(files[0].chunks)", None, TypeError),
        ("times[NEVER,] = None; assert list(times) == [(NEVER,)]", OverflowError, None),
        ("times[NEVER,] = None; list(times.items())", OverflowError, None),
    ],
)
def test_old_logs_keep_their_results(script, old_error, new_error):
    errors = [run("command", script, level=level)[1] for level in (10, 11)]
    assert [error and type(error) for error in errors] == [old_error, new_error]


@pytest.mark.parametrize("level", [10, 11, LEVEL])
def test_the_initial_state_follows_the_rules_of_old_logs_at_every_level(level):
    class Seeded(Machine):
        files: Table[int, File]

        def __init__(self):
            self.files.update((key, File(bytes(LARGE))) for key in range(ROWS))
            self.files[0].chunks.append(1)
            list(self.files.range(1))  # a sweep forgets the chunk
            self.files[1].tags += self.files[0].chunks
            self.files[1].is_open = True

        @command
        def tags(self) -> list[int]:
            return self.files[1].tags

    machine = Seeded()
    manage(machine, level)
    assert machine.tags() == []


@pytest.mark.parametrize("seed", range(3))
def test_garbage_does_not_change_when_a_command_meets_a_limit(seed):
    script = f"""
rng, garbage, kept, log = __import__("random").Random({seed}), [], [files[0]], []
for step in range(300):
    try:
        file = files[rng.randrange(1, ROWS)]
    except (TypeError, TableLimitExceeded) as error:
        log.append((step, str(error)))
        continue
    garbage += [file] * %d
    match rng.randrange(20):
        case 0: kept.append(file)
        case 1: rng.choice(kept).data = bytes(LARGE * {seed % 3})
        case 2 | 3 | 4: file.chunks.append(bytes(LARGE))
        case 5: file.tags.append(len(file.chunks))
assert log
raise TypeError(log)
"""
    assert str(run("command", script % 0)[1]) == str(run("command", script % 1)[1])


@pytest.mark.parametrize("garbage", ["None", "files[0]"])
def test_a_command_beyond_the_limit_does_not_see_which_rows_garbage_keeps(garbage):
    script = f"garbage = {garbage}\nfor file in files.values(): file.tags = ()\nfiles[0]"
    assert "cannot fetch a row" in str(run("command", script, size=LARGE)[1])
