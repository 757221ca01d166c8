"""The exceptions that come from one node and not from the user's code, and so must never become a result.

A state machine raises `LocalFailure` to stop its replica.
"""

import dis
from types import FrameType
from typing import Final

LIBRARY_REMEDY: Final = "check this node's SQLite library (`raftlog docs installing`)"
"""Part of the text of a failure that does not point to the disk. Failures pass between threads as text."""
SHORTAGE_REMEDY: Final = "check this node's limits on open files and memory"
"""Part of the text of a `Shortage`, which does not point to the disk either."""


class LocalFailure(BaseException):
    """A resource of this node, such as its disk, failed during a command that is not at fault.

    This is not an `Exception`, so that `except Exception` in the user's code does not swallow it.
    """

    is_rolled_back = False
    """Whether the command has certainly left the state unchanged, so that queries may still read the state."""


class Shortage(LocalFailure):
    """A file cannot be read now, because open files or memory have run out. The file is not damaged."""

    @classmethod
    def of(cls, error: OSError) -> Shortage:
        return cls(f"a file of the tables cannot be used now ({error.strerror}; {SHORTAGE_REMEDY})")


class CallInterrupted(BaseException):
    """Raised from another thread into a command or query that blocks its state machine for too long.

    This is not an `Exception`, so that `except Exception` in the user's code does not swallow it.
    """

    def __str__(self) -> str:
        return "it held up its state machine for too long"


def is_local(error: BaseException) -> bool:
    """Return whether this node has caused an exception within the user's code, so that other replicas may succeed."""
    if isinstance(error, KeyboardInterrupt):
        return _comes_from_signal(error)
    return isinstance(error, MemoryError | CallInterrupted | LocalFailure)


def _comes_from_signal(error: BaseException) -> bool:
    """Return whether a signal raised an exception, on this node only, and not a `raise` statement of the user."""
    step, is_raised = error.__traceback__, False
    while step is not None:
        frame = step.tb_frame
        # A signal handler gets the interrupted frame as an argument.
        for value in frame.f_locals.values():
            if any(
                type(item) is FrameType and item is frame.f_back
                for item in (value if type(value) is tuple else [value])
            ):
                return True
        is_raised = dis.opname[frame.f_code.co_code[step.tb_lasti]] == "RAISE_VARARGS"
        step = step.tb_next
    return not is_raised


def with_disk_remedy(failure: object, remedy: str) -> str:
    """Return a failure's text followed by advice about the disk, unless the text has another remedy."""
    text = str(failure)
    return text if LIBRARY_REMEDY in text or SHORTAGE_REMEDY in text else f"{text}{remedy}"
