"""The first state machine of a test cluster whose other state machines are all placed."""

from raftlog import Machine, query


class LabCoordinator(Machine):
    """A state machine without state for group 0, which is on every node and cannot be placed."""

    @query
    def ping(self) -> None:
        """Return once group 0 has served a read."""
