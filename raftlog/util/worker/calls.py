"""Calls of an object's methods in a worker process. A method's annotations define its request and its result.

A running node may start a worker of a later release, so the names of the methods and of their parameters are data.

Example:
    call = Call(Doubler.double, 21)                              # in the parent
    worker.send(call.request)
    assert call.result(worker.receive(Response)) == 42

    request = parent.receive(request_types(Doubler))             # in the worker
    parent.send(Response.of(dispatch(Doubler(), request)))
"""

from collections.abc import Callable
from functools import cache, reduce
from operator import or_
from typing import Any, Concatenate, ParamSpec, Self, cast

import msgspec

from raftlog.util.annotations import hints_of

P = ParamSpec("P")


class Response(msgspec.Struct, frozen=True):
    """A method's encoded result, or the reason why the method has failed."""

    value: msgspec.Raw
    error: str = ""

    @classmethod
    def of(cls, value: object = None, **fields: Any) -> Self:
        return cls(msgspec.Raw(msgspec.msgpack.encode(value)), **fields)


class Call[T]:
    """A public method with all its arguments."""

    def __init__(self, method: Callable[Concatenate[Any, P], T], *args: P.args, **kwargs: P.kwargs) -> None:
        request_type, self._result_type = _types(method)
        self.request = request_type(*args, **kwargs)

    def result(self, response: Response) -> T:
        return cast(T, msgspec.msgpack.decode(response.value, type=self._result_type))


def request_types(service: type) -> Any:
    """Return the union of the requests for a class's public methods."""
    return reduce(or_, (_types(method)[0] for name, method in vars(service).items() if name[0] != "_"))


def dispatch(service: object, request: msgspec.Struct) -> object:
    """Run the method that a request names, and return the result."""
    return getattr(service, type(request).__name__)(**msgspec.structs.asdict(request))


@cache
def _types(method: Callable[..., object]) -> tuple[Any, Any]:
    name, fields = method.__name__, hints_of(method)
    result = fields.pop("return")
    return msgspec.defstruct(name, list(fields.items()), tag=f"_{name.title()}"), result
