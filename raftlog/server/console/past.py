"""What the console needs in order to show a state machine at a past moment. An add-on offers the `PastReader`."""

from typing import Any

from raftlog.machine.method import Method
from raftlog.server.console.status_poller import StatusPoller


class PastUnavailable(Exception):
    """The state at a past moment cannot be shown. The message says why."""


class PastQueries:
    """Runs queries on past states. This default knows no past."""

    def __init__(self, poller: StatusPoller) -> None:
        self._poller = poller

    async def call(
        self, machine: str, moment: str, query: Method[..., ..., Any], /, *args: Any, **kwargs: Any
    ) -> Any:
        """Return the result of a query on the state that `machine` had at `moment`, or raise PastUnavailable."""
        raise PastUnavailable("this node cannot read past states")

    async def aclose(self) -> None:
        """Release the loaded state."""
