"""`Portable`, a base class for exceptions that keep their fields when they are pickled or copied."""

from typing import Any

_ARGS = vars(BaseException)["args"]
"""The arguments of an exception, even if its class has a field `args`."""


class Portable(BaseException):
    """A base class for exceptions that can be pickled, whatever arguments their `__init__` takes.

    Python unpickles an exception by calling its class with `args`. That fails if `__init__` has other parameters,
    and a `multiprocessing.Pool` then waits for the result forever. Subclasses of `Portable` are rebuilt without
    calling `__init__`.

    Example:
        class Overdrawn(Portable, Exception):
            def __init__(self, account: str, amount: int) -> None:
                super().__init__(f"{account} is short of {amount}")
                self.amount = amount
    """

    def __reduce__(self) -> tuple[Any, ...]:
        return _rebuild, (type(self), _ARGS.__get__(self)), self.__dict__


def _rebuild[E: BaseException](kind: type[E], args: tuple[Any, ...]) -> E:
    error = kind.__new__(kind, *args)
    _ARGS.__set__(error, args)  # `OSError`, a base of `TimeoutError`, leaves them to `__init__`
    return error
