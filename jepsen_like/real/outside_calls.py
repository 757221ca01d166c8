"""Sends the outside calls of handlers from node processes to the test's process, where the test replaces them."""

import asyncio
import inspect
import pkgutil
import socket
import socketserver
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from types import NoneType
from typing import Any

import msgspec

from raftlog.core.versions import LEVEL
from raftlog.machine.values.codec import RESULTS, decoder
from raftlog.machine.values.serialization import why_unsupported
from raftlog.machine.values.value_encoders import ResultEncoder
from raftlog.util.annotations import hints_of, signature_of

_POLL_SECONDS = 0.05
_originals: dict[str, _OutsideFunction] = {}


def note_originals(names: Sequence[str]) -> None:
    """Look up these functions now for the next `serve_outside_calls`, before a fixture can replace them."""
    _originals.clear()
    with suppress(ValueError, TypeError):  # `serve_outside_calls` reports a bad name
        _originals.update({name: _OutsideFunction(name) for name in names})


@contextmanager
def serve_outside_calls(names: Sequence[str]) -> Iterator[str]:
    """In the test's process, answer the nodes' calls of these functions. Yield the socket's path, or "" without names.

    Each call runs whatever the name stands for at that moment, on a thread of its own.

    Raises:
        ValueError: a name is not that of a function, or the function has a type that raftlog cannot encode.
    """
    if isinstance(names, str):
        raise ValueError(f"outside takes a list, as in outside=[{names!r}]")
    functions = {
        name: _originals.pop(name) if name in _originals else _OutsideFunction(name) for name in names
    }
    if not functions:
        yield ""
        return

    class Call(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            request = msgspec.msgpack.decode(self.rfile.read(), type=_Request)
            self.wfile.write(msgspec.msgpack.encode(functions[request.name].answer(request)))

    with tempfile.TemporaryDirectory(prefix="raftlog-") as folder:
        path = str(Path(folder, "outside"))
        with _Server(path, Call) as server:
            threading.Thread(target=server.serve_forever, args=(_POLL_SECONDS,), daemon=True).start()
            try:
                yield path
            finally:
                server.shutdown()


def redirect_outside_calls(names: Sequence[str], path: str) -> None:
    """In a node's process, replace each of these functions with a call to the test's process."""
    for function in map(_OutsideFunction, names):
        owner, _, attribute = function.name.rpartition(".")
        call = partial(function.call, path)
        is_async = inspect.iscoroutinefunction(function.original)
        setattr(
            pkgutil.resolve_name(owner), attribute, partial(asyncio.to_thread, call) if is_async else call
        )


class _Request(msgspec.Struct):
    name: str
    arguments: dict[str, bytes]
    positional: int
    """How many of the arguments were passed by position."""


class _Response(msgspec.Struct):
    result: bytes = b""
    error_classes: Sequence[str] = ()
    """The class of the exception, if there was one, and its bases."""
    message: str = ""


class _OutsideFunction:
    """A function whose arguments and result are encoded by their annotations, or as plain values without any."""

    def __init__(self, name: str) -> None:
        self.name = name
        try:
            self.original: Callable[..., Any] = pkgutil.resolve_name(name)
            self._signature = signature_of(self.original)
            self._hints = hints_of(self.original)
        except (ValueError, TypeError, ImportError, AttributeError, NameError) as error:
            raise ValueError(
                f"outside: {name!r} is not a function such as 'shop.send_mail': {error}"
            ) from None
        advice = "name a function of your own that takes and returns plain values"
        if any(
            each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD)
            for each in self._signature.parameters.values()
        ):
            raise ValueError(f"outside: {name} takes * or ** parameters: {advice}")
        for parameter, hint in self._hints.items():
            if (why := why_unsupported(hint)) is not None:
                raise ValueError(f"outside: '{parameter}' of {name} {why}; or {advice}")

    def call(self, path: str, /, *args: Any, **kwargs: Any) -> Any:
        """Call the replacement in the test's process, and return its result or raise its exception."""
        arguments = self._signature.bind(*args, **kwargs).arguments
        request = _Request(
            self.name, {name: self._encode(name, each) for name, each in arguments.items()}, len(args)
        )
        with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as received:
            connection.connect(path)
            connection.sendall(msgspec.msgpack.encode(request))
            connection.shutdown(socket.SHUT_WR)
            response = msgspec.msgpack.decode(received.read(), type=_Response)
        if response.error_classes:
            raise _rebuild_error(response)
        return self._decode("return", response.result)

    def answer(self, request: _Request) -> _Response:
        """Run the function's replacement."""
        try:
            if (replacement := pkgutil.resolve_name(self.name)) == self.original:
                raise RuntimeError(
                    f"the test has not replaced {self.name} since the cluster started: use monkeypatch.setattr"
                )
            pairs = [(name, self._decode(name, data)) for name, data in request.arguments.items()]
            args, kwargs = dict(pairs[: request.positional]).values(), dict(pairs[request.positional :])
            result = replacement(*args, **kwargs)
            result = asyncio.run(result) if inspect.iscoroutine(result) else result
            return _Response(
                self._encode("return", None if self._hints.get("return") is NoneType else result)
            )
        except BaseException as error:  # noqa: BLE001 - raised again in the node
            classes = [f"{base.__module__}:{base.__qualname__}" for base in type(error).__mro__]
            return _Response(error_classes=classes, message=str(error).encode(errors="replace").decode())

    def _encode(self, name: str, value: object) -> bytes:
        if name in self._hints:
            return ResultEncoder(self._hints[name]).encode(value, LEVEL)
        return msgspec.msgpack.encode(value)

    def _decode(self, name: str, data: bytes) -> Any:
        return (decoder(self._hints[name], RESULTS) if name in self._hints else msgspec.msgpack.decode)(data)


class _Server(socketserver.ThreadingUnixStreamServer):
    daemon_threads = True
    request_queue_size = 128

    def handle_error(self, request: object, client_address: object) -> None:
        """Ignore a node that was killed during its call."""


def _rebuild_error(response: _Response) -> BaseException:
    """Return an exception with the same message, of the nearest class that can be imported and built from it."""
    for name in response.error_classes:
        with suppress(Exception):
            if issubclass(kind := pkgutil.resolve_name(name), BaseException):
                error: BaseException = kind(response.message)
                return error
    return RuntimeError(response.message)
