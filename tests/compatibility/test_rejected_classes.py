"""A cluster of release 0.6.0 runs a class that later releases reject. A corrected class takes over its data."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftlog.admin import Operator, StatusReply
from raftlog.client.cluster_file import LOCALHOST, reserve_ports
from tests.compatibility.releases import THIS_RELEASE, Release, extract_previous_release
from tests.support.polling import until
from tests.support.processes import TIMEOUT

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.new_interpreters]

RELEASE_0_6 = "47c6a5659c3b47c89d0fdad47cf674b349c1d0b1"

NOTES = """
from raftlog import Machine, command, query

class Notes(Machine):
    count: int = 0
    {declaration}

    @command
    def save(self, title: str) -> int:
        {change}
        self.count += 1
        return self.count
"""
CLASS_BODY = (
    NOTES.format(declaration="texts = {}", change="self.texts[title] = title"),
    NOTES.format(
        declaration="texts: dict[str, str]\n    def __init__(self): self.texts = {}",
        change="self.texts[title] = title",
    ),
    "notes.py:10: Notes.texts belongs to the class",
)
UNANNOTATED = (
    NOTES.format(declaration="", change="self.last = title"),
    NOTES.format(
        declaration="last: str = ''\n    @query\n    def latest(self) -> str: return self.last",
        change="self.last = title",
    ),
    "notes.py:10: Notes.last is set but not annotated",
)


class Nodes:
    """Three nodes, which import `notes.py` from the working directory."""

    def __init__(self, directory: Path, machine: str, stack: ExitStack) -> None:
        self._directory, self._machine, self._stack = directory, machine, stack
        self.addresses = [f"{LOCALHOST}:{port}" for port in reserve_ports(3)]
        self.flags = [f"--node={address}" for address in self.addresses]
        self._processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, number: int, release: Release) -> subprocess.Popen[bytes]:
        """Start a node, after a clean stop of its earlier process."""
        if (running := self._processes.get(number)) is not None:
            running.terminate()
            running.wait(TIMEOUT)
        with (self._directory / f"n{number}.log").open("wb") as log:
            node = self._processes[number] = release.start(
                *("-m", "raftlog", "serve", "--parent-fd=0", f"--machine={self._machine}"),
                f"--data-dir={self._directory / f'n{number}'}",
                f"--listen={self.addresses[number]}",
                f"--initial-cluster={','.join(self.addresses)}",
                output=log,
            )
        self._stack.enter_context(node)
        self._stack.callback(node.kill)
        return node

    def log(self, number: int) -> str:
        return (self._directory / f"n{number}.log").read_text("utf-8")

    async def until_level(self, level: int, *, nodes: int = 3, must_serve: bool = True) -> None:
        """Wait until so many nodes respond, and have all their groups at the feature level."""
        async with Operator() as operator:

            async def reached() -> bool:
                answers = (await operator.statuses(self.addresses)).values()
                ready = [
                    each
                    for each in answers
                    if isinstance(each, StatusReply) and each.groups and (each.serving or not must_serve)
                ]
                return len(ready) == nodes and {
                    group.does.level for each in ready for group in each.groups
                } == {level}

            await until(reached, TIMEOUT, what=f"feature level {level}", interval=0.1)


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.mark.parametrize(
    "texts, is_added",
    [(CLASS_BODY, False), (CLASS_BODY, True), (UNANNOTATED, False)],
    ids=["first", "added", "unannotated"],
)
async def test_a_node_exits_before_the_level_rises_and_a_corrected_class_takes_over(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    stack: ExitStack,
    texts: tuple[str, str, str],
    is_added: bool,
) -> None:
    rejected, corrected, message = texts
    earlier = extract_previous_release(tmp_path / "earlier", RELEASE_0_6)
    monkeypatch.chdir(tmp_path)
    Path("notes.py").write_text(rejected)
    nodes = Nodes(tmp_path, "kv" if is_added else "notes:Notes", stack)

    def save() -> int:
        return int(earlier.raftlog("call", "save", "title=door", "--machine=notes", *nodes.flags))

    for number in range(3):
        nodes.start(number, earlier)
    await nodes.until_level(earlier.level)
    if is_added:
        earlier.raftlog("machine", "add", "notes:Notes", *nodes.flags)
    assert save() == 1

    assert nodes.start(0, THIS_RELEASE).wait(TIMEOUT) != 0
    assert message in nodes.log(0)
    assert save() == 2
    await nodes.until_level(earlier.level, nodes=2)

    # The new nodes load the rejected class from their stored sources, to replay its log and take over its state.
    Path("notes.py").write_text(corrected)
    for number in range(3):
        nodes.start(number, THIS_RELEASE)
        if number < 2:
            await nodes.until_level(earlier.level, must_serve=False)
    if texts is UNANNOTATED:
        # No snapshot can hold the old state, so the log is complete, and the operator approves its replay.
        await until(
            lambda: all("raftlog accept" in nodes.log(n) for n in range(3)),
            TIMEOUT,
            what="a request for approval",
        )
        THIS_RELEASE.raftlog("accept", "--yes", *nodes.flags)
    await nodes.until_level(THIS_RELEASE.level)
    if texts is UNANNOTATED:
        assert "door" in THIS_RELEASE.raftlog("call", "latest", *nodes.flags)
    assert save() == 3

    THIS_RELEASE.raftlog("status", "--wait", "120s", *nodes.flags)  # for the restarts with the hash seed
    Path("more_notes.py").write_text(rejected)
    with pytest.raises(AssertionError, match=message):
        THIS_RELEASE.raftlog("machine", "add", "more=more_notes:Notes", *nodes.flags)
