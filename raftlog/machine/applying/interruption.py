"""The exception that another thread raises in a command or query that blocks its state machine for too long."""


class CallInterrupted(BaseException):
    """No `Exception`, so that a machine's own `except Exception` does not keep it."""

    def __str__(self) -> str:
        return "it held up its state machine for too long"
