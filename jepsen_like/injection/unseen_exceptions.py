"""`UnseenExceptions`: collects the exceptions of users' code that reach no caller, from the nodes' log events."""

import warnings
from collections.abc import Iterable, Mapping

import msgspec

from raftlog.util.log_events import LogEvent

_MAX_LISTED = 5
_FRAME = '  File "'


class UnseenExceptionWarning(UserWarning):
    """Users' code raised an exception that no caller saw, for example in a timer's command or in a handler.

    On real nodes, this also covers `session_ended`, migrations, and a command whose response was lost. In a
    simulation, only a handler's exception is a warning, because handlers are retried; the others fail the run.

    Example:
        @pytest.mark.filterwarnings("ignore::jepsen_like.UnseenExceptionWarning")
        def test_a_handler_that_fails(raft_cluster): ...
    """


class UnseenException(msgspec.Struct, frozen=True):
    """An exception that a node has logged."""

    occasion: str
    """What every replica and every replay of the same failure have in common."""
    text: str
    is_of_handler: bool


def unseen_exception_in(text: str, fields: Mapping[str, object]) -> UnseenException | None:
    """Return the exception that a log event reports, if no caller sees that exception."""
    kind = fields.get("kind")
    if kind not in (LogEvent.UNSEEN_FAULT, LogEvent.HANDLER_FAILED):
        return None
    traceback = fields.get("traceback")
    lines = traceback if isinstance(traceback, list) else []
    is_of_handler = kind is LogEvent.HANDLER_FAILED
    if is_of_handler and not any(_FRAME in line for line in lines):
        return None  # nothing was raised: the attempt has timed out, which injected faults cause too
    place = [fields.get(name) for name in ("group", "index", "ordinal", "key")]
    return UnseenException(f"{place} {text}", "\n".join((text, *lines)), is_of_handler)


class UnseenExceptions:
    """The unseen exceptions of one cluster. Each counts once, however many nodes and replays raise it."""

    def __init__(self) -> None:
        self._occasions = set[str]()
        self._new: list[UnseenException] = []

    def add(self, exception: UnseenException) -> None:
        if exception.occasion not in self._occasions:
            self._occasions.add(exception.occasion)
            self._new.append(exception)

    def pop_new(self) -> list[UnseenException]:
        """Return the exceptions that were added since the last call."""
        new, self._new = self._new, []
        return new


def describe_unseen(texts: Iterable[str]) -> str:
    """Return one message for the first few different exceptions, or "" if there are none."""
    if not (distinct := list(dict.fromkeys(texts))):
        return ""
    more = [f"and {len(distinct) - _MAX_LISTED} more"] if len(distinct) > _MAX_LISTED else []
    return "an exception reached no caller: " + "\n".join((*distinct[:_MAX_LISTED], *more))


def warn_unseen(texts: Iterable[str], stacklevel: int = 3) -> None:
    """Issue one `UnseenExceptionWarning`, if there are any exceptions."""
    if message := describe_unseen(texts):
        warnings.warn(message, UnseenExceptionWarning, stacklevel)
