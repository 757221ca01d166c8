"""Makes `heapq` log its writes to a tracked list. Its C functions would change the list behind the subclass's back."""

import builtins
import heapq
import threading
from collections.abc import Callable
from functools import cache, partial
from types import BuiltinFunctionType
from typing import Any, Final

from raftlog.machine.tracking.containers import TrackedList
from raftlog.machine.tracking.tripwires import WIRED

_WATCHED: Final = (TrackedList, WIRED[list])
_once = threading.Lock()


@cache
def track_heaps() -> None:
    """Let the functions of `heapq` run their Python versions on tracked lists, which leave the same order."""
    from raftlog.util.redirect import is_redirected, redirect

    with _once:
        for name, in_python in _python_functions().items():
            function = getattr(heapq, name, None)
            if type(function) is BuiltinFunctionType and not is_redirected(function):
                redirect(function, partial(_choosing, in_python))


def _choosing(in_python: Callable[..., Any], in_c: Callable[..., Any]) -> Callable[..., Any]:
    def call(heap: list[Any], /, *item: Any) -> Any:
        return in_python(heap, *item) if isinstance(heap, _WATCHED) else in_c(heap, *item)

    return call


def _python_functions() -> dict[str, Any]:
    """Run `heapq` once more, without the C module that replaces its functions."""

    def import_without_c(name: str, *args: Any) -> Any:
        if name == "_heapq":
            raise ImportError(name)
        return __import__(name, *args)

    loader: Any = heapq.__spec__.loader
    names: dict[str, Any] = {
        "__name__": "heapq",
        "__builtins__": vars(builtins) | {"__import__": import_without_c},
    }
    exec(loader.get_code("heapq"), names)  # noqa: S102
    return names
