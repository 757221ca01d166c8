"""Calls of an object's methods in a worker process. A method's annotations define its request and its result.

A running node may start a worker of a later release, so the names of the methods and of their parameters are data.

Example:
    assert Call(Doubler.double, 21).ask(worker, ValueError) == 42    # in the parent
    serve(ParentProcess(), Doubler(), ValueError)                    # in the worker
"""

from collections.abc import Callable
from functools import cache, reduce
from operator import or_
from typing import Any, Concatenate, ParamSpec, Self, cast

import msgspec

from raftlog.util.annotations import hints_of
from raftlog.util.text import describe_error
from raftlog.util.worker.process import ParentProcess, Worker

P = ParamSpec("P")


class Response(msgspec.Struct, frozen=True):
    """A method's encoded result, or the reason why the method has failed."""

    value: msgspec.Raw
    error: str = ""
    error_type: str = ""
    """The name of the expected exception class that the error is an instance of, if any."""

    @classmethod
    def of(cls, value: object = None, **fields: Any) -> Self:
        return cls(msgspec.Raw(msgspec.msgpack.encode(value)), **fields)


class Call[T]:
    """A public method with all its arguments."""

    def __init__(self, method: Callable[Concatenate[Any, P], T], *args: P.args, **kwargs: P.kwargs) -> None:
        request_type, self._result_type = _types(method)
        self.request = request_type(*args, **kwargs)

    def ask(self, worker: Worker, *errors: type[Exception]) -> T:
        """Send the request, and return the `result` of the worker's response. Raises WorkerEnded too."""
        worker.send(self.request)
        return self.result(worker.receive(Response), *errors)

    def result(self, response: Response, *errors: type[Exception]) -> T:
        """Decode the result. A failure is raised as its own class if that is among `errors`, or else as the first."""
        if response.error:
            kind = next((each for each in errors if each.__name__ == response.error_type), errors[0])
            raise kind(response.error)
        return cast(T, msgspec.msgpack.decode(response.value, type=self._result_type))


def request_types(service: type) -> Any:
    """Return the union of the requests for a class's public methods."""
    return reduce(or_, (_types(method)[0] for name, method in vars(service).items() if name[0] != "_"))


def serve(parent: ParentProcess, service: object, *expected: type[Exception], **options: Any) -> None:
    """`respond` to each request, until the parent disconnects."""
    while (request := parent.receive(request_types(type(service)))) is not None:
        parent.send(respond(service, request, *expected, **options))


def respond(
    service: object,
    request: msgspec.Struct,
    *expected: type[Exception],
    unexpected: tuple[type[BaseException], ...] = (Exception,),
) -> Response:
    """Run the method that a request names.

    The message of an `expected` error is sent as it is, and that of an `unexpected` error, such as whatever a user's
    module raises, with the name of its class. Other errors propagate.
    """
    try:
        return Response.of(getattr(service, type(request).__name__)(**msgspec.structs.asdict(request)))
    except expected as error:
        kind = next(each for each in expected if isinstance(error, each))
        return Response.of(error=str(error), error_type=kind.__name__)
    except unexpected as error:
        return Response.of(error=describe_error(error))


@cache
def _types(method: Callable[..., object]) -> tuple[Any, Any]:
    name, fields = method.__name__, hints_of(method)
    result = fields.pop("return")
    return msgspec.defstruct(name, list(fields.items()), tag=f"_{name.title()}"), result
