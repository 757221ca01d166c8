"""`LocalFailure`, with which a state machine stops its replica instead of returning a result."""


class LocalFailure(BaseException):
    """A resource of this node, such as its disk, failed during a command that is not at fault.

    This is not an `Exception`, so that `except Exception` in the user's code does not swallow it.
    """

    is_rolled_back = False
    """Whether the command has certainly left the state unchanged, so that queries may still read the state."""
