"""The coverage of a generated log."""

from raftlog import Machine, MachineError, command
from raftlog.checks.generate.logs import generate_log


class DeskError(MachineError):
    pass


class Closed(DeskError):
    pass


class OnFire(DeskError):
    pass


class Desk(Machine):
    @command(errors=[DeskError, OnFire])
    def serve(self, is_open: bool) -> None:
        if not is_open:
            raise Closed


def test_an_error_counts_for_its_bases_and_not_for_its_siblings():
    assert generate_log(Desk, "a").reached.warnings(Desk) == ["never raised: OnFire"]
