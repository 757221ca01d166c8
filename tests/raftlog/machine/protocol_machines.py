"""Byte-level state machines without the optional protocols, and with all of them."""

from pathlib import Path

from raftlog import StateMachine
from raftlog.machine.result import Kind, Result


class Plain(StateMachine):
    """Keeps the last command."""

    name = "plain"
    state = b""
    folder: Path | None = None
    version = 3

    def apply(self, command, context):
        self.state = command
        return Result(Kind.OK)

    def query(self, query):
        return Result(Kind.OK, self.state)

    def capture(self):
        return self.state

    def write(self, view):
        yield view

    def restore(self, chunks, version):
        self.state = b"".join(chunks)


class Present(Plain):
    """Has all protocols."""

    calls = ()
    dropped_bytes = 7

    def use_scratch_folder(self, folder):
        self.folder = folder

    def remove_scratch_files(self):
        self.folder = None

    def write_shared(self, view):
        yield b"shared " + view

    def restore_shared(self, chunks, version):
        self.state = b"".join(chunks).removeprefix(b"shared ")

    def state_parts(self, view, detail):
        return [("part", [detail.encode()])]

    def shift_times(self, gap):
        self.calls += (gap,)

    def reach_version(self, version):
        self.calls += (f"version {version}",)

    def snapshot_version(self, version):
        return min(version, self.version)
