"""`run_watched` finds the values that the sandbox cannot make equal, because they belong to one host or process.

Those are the environment, the locale, names and ids, and sizes in memory. A node does not notice such a read, so
`check_machine` and `simulate` look for it with a `sys.setprofile` hook.

Formatting by locale is reported only if the module takes its locale from the environment. With a locale set by
name, all nodes format alike.
"""

import ast
import functools
import gc
import linecache
import os
import platform
import re
import sys
import tempfile
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import islice
from traceback import walk_stack
from types import CodeType, FrameType, ModuleType
from typing import Any, Final, NamedTuple

from raftlog.checks.detectors.tracing import is_user_code
from raftlog.machine.sandbox.calls import OutsideEffect
from raftlog.machine.sandbox.effects import HOST_NAMES
from raftlog.machine.sandbox.scope import find_caller, package_of

_HOST_ADVICE: Final = "every node has its own value: pass it as an argument, or let a command store it"
_LOCALE_ADVICE: Final = (
    "every node has its own locale: set one by name, or format the text without it, as in f'{amount:,.2f}'"
)
_MEMORY_ADVICE: Final = "memory use differs between nodes with the same state: count items or characters"
_THREAD_ADVICE: Final = (
    "every node applies commands in other threads: keep what a command needs in annotated attributes"
)
_EVENT_LOOP_ADVICE: Final = (
    "work that a node schedules for later is not in the log: set a timer with context.call_after"
)

_NODES_LOCALE: Final = re.compile(
    r"setlocale\([\w.]+,\s*(\"\"|'')\s*\)|getdefaultlocale\(|getlocale\(|getpreferredencoding\("
)
_LOCALE_DIRECTIVES: Final = re.compile(r"%-?[aAbBcpxX]|^[^%]*n$")
"""Matches locale-dependent formats: names of days and months, and numbers with separators."""
_HOST_FUNCTIONS: Final = frozenset((
    *(source.name for source in HOST_NAMES),
    "getcwd", "getlogin", "getuid", "geteuid", "getgid", "cpu_count", "sched_getaffinity", "getloadavg", "times",
))  # fmt: skip
_MEMORY_FUNCTIONS: Final = frozenset((
    "getsizeof", "getrefcount", "getallocatedblocks", "get_count", "get_objects", "get_referrers", "getrusage",
))  # fmt: skip
_BY_LOCALE: Final = frozenset(("strxfrm", "strcoll"))
_CALLS_ITS_KEY: Final = frozenset(("sorted", "sort", "min", "max", "map", "cmp_to_key"))
"""Built-ins that can call a C key function without causing a profile event."""


class HostRead(NamedTuple):
    """A call whose result belongs to one host or process."""

    name: str
    advice: str
    caller: FrameType


def run_watched[T](work: Callable[[], T]) -> T:
    """Call `work` within the sandbox, and look for reads of the host. That makes the work several times slower.

    Raises:
        OutsideEffect: the work has ended, and has read its host or tried a side effect. The side effect comes first,
            because a library often reads the environment on its way to the effect.
    """
    findings: list[str] = []

    def on_read(read: HostRead) -> None:
        if not findings and _is_for_user(read.caller):
            findings.append(_describe(read))

    gc_was_enabled = gc.isenabled()
    gc.disable()  # or finalizers of other objects would run here, and be taken for the command's work
    try:
        with watching_host_reads(on_read):
            result = work()
    except Exception as error:
        cause = rejection_behind(error)
        if cause is error or not (cause or findings):
            raise
        raise OutsideEffect(str(cause or findings[0])) from error
    finally:
        if gc_was_enabled:
            gc.enable()
    if findings:
        raise OutsideEffect(findings[0])
    return result


def rejection_behind(error: BaseException | None) -> OutsideEffect | None:
    """Return the sandbox's rejection if an exception is one, or was raised while one was handled."""
    while error is not None and not isinstance(error, OutsideEffect):
        error = error.__context__
    return error


@contextmanager
def watching_host_reads(on_read: Callable[[HostRead], None]) -> Iterator[None]:
    """Report every read of the host in this thread, whoever makes it."""

    def on_event(frame: FrameType, event: str, arg: Any) -> None:
        if event == "c_call":
            if found := _classify_builtin(arg, frame):
                on_read(HostRead(*found, frame))
        elif event == "call":
            if (name := _READS.get(frame.f_code)) and frame.f_back is not None:
                on_read(HostRead(name, _HOST_ADVICE, frame.f_back))
            elif is_user_code(frame) and (text := _format_by_locale(frame.f_code)):
                on_read(HostRead(text, _LOCALE_ADVICE, frame))

    previous_hook = sys.getprofile()
    arguments, sys.argv = sys.argv, _WatchedArguments(sys.argv)
    sys.setprofile(on_event)
    try:
        yield
    finally:
        sys.setprofile(None)
        sys.setprofile(previous_hook)
        sys.argv = arguments


class _WatchedArguments(list[str]):
    """A replacement for `sys.argv` whose reads are Python calls, so that a profile hook can see them."""

    def __getitem__(self, index: Any) -> Any:
        return super().__getitem__(index)

    def __contains__(self, value: object) -> bool:
        return super().__contains__(value)

    def __iter__(self) -> Iterator[str]:
        return super().__iter__()

    def __len__(self) -> int:
        return super().__len__()


_READS: Final[dict[CodeType, str]] = {
    **{method.__code__: "os.environ" for method in (type(os.environ).__getitem__, type(os.environ).__iter__)},
    **{
        getattr(platform, name).__code__: f"platform.{name}()"
        for name in ("uname", "node", "system", "machine", "release", "version", "processor", "platform")
    },
    tempfile.gettempdir.__code__: "tempfile.gettempdir()",
    uuid.getnode.__code__: "uuid.getnode()",
    **{
        getattr(_WatchedArguments, name).__code__: "sys.argv"
        for name in ("__getitem__", "__contains__", "__iter__", "__len__")
    },
}
"""Python functions that may return cached outside data without a system call, with their names for messages."""


def _classify_builtin(function: Any, caller: FrameType) -> tuple[str, str] | None:
    """Return the name and advice for a built-in function that reads the host, or None."""
    owner, name = getattr(function, "__self__", None), function.__name__
    if name in _CALLS_ITS_KEY and _BY_LOCALE.intersection(caller.f_code.co_names):
        return ("locale.strxfrm()", _LOCALE_ADVICE) if _caller_uses_node_locale(caller) else None
    match module := owner.__name__ if isinstance(owner, ModuleType) else "":
        case "posix" | "_socket" if name in _HOST_FUNCTIONS:
            return f"{'os' if module == 'posix' else 'socket'}.{name}()", _HOST_ADVICE
        # Only in user code, because reprlib calls get_ident harmlessly.
        case "_thread" if name in ("get_ident", "get_native_id") and is_user_code(caller):
            return f"threading.{name}()", _THREAD_ADVICE
        case "sys" | "gc" | "resource" if name in _MEMORY_FUNCTIONS and is_user_code(caller):
            return f"{module}.{name}()", _MEMORY_ADVICE
        case "_asyncio" if name in ("get_event_loop", "get_running_loop"):
            return "the event loop", _EVENT_LOOP_ADVICE
        case "_locale" if _caller_uses_node_locale(caller):
            return f"locale.{name}()", _LOCALE_ADVICE
        case _:
            return None


@functools.lru_cache(maxsize=64)
def _file_uses_node_locale(file: str) -> bool:
    """Return whether a source file sets the locale from the environment, or reads the locale."""
    return bool(_NODES_LOCALE.search("".join(linecache.getlines(file))))


@functools.lru_cache(maxsize=1024)
def _format_by_locale(code: CodeType) -> str:
    """Describe the first format in a function that depends on the node's locale, or return ""."""
    if not _file_uses_node_locale(code.co_filename):
        return ""
    lines = {line for _, _, line in code.co_lines()}
    for node in ast.walk(ast.parse("".join(linecache.getlines(code.co_filename)))):
        match node:
            case ast.FormattedValue(format_spec=ast.JoinedStr(values=[ast.Constant(value=str(spec))])):
                pass
            case ast.Call(func=ast.Attribute(attr="strftime"), args=[*_, ast.Constant(value=str(spec))]):
                pass
            case _:
                continue
        if node.lineno in lines and _LOCALE_DIRECTIVES.search(spec):
            return f"the format {spec!r} in line {node.lineno}"
    return ""


def _caller_uses_node_locale(caller: FrameType) -> bool:
    """Return whether the innermost user module on the stack uses the locale of the environment."""
    frame: FrameType | None = caller
    while frame is not None and not is_user_code(frame):
        frame = frame.f_back
    return frame is not None and _file_uses_node_locale(frame.f_code.co_filename)


def _is_for_user(caller: FrameType) -> bool:
    """Return whether a call is part of the user's work, unlike those of an import or of logging."""
    modules = (frame.f_globals.get("__name__", "") for frame, _ in walk_stack(caller) if is_user_code(frame))
    return find_caller(caller, frozenset(islice(modules, 1))) is not None


def _describe(read: HostRead) -> str:
    """Name the innermost line of the user's code, and the function that the line calls."""
    name, frame = read.name, read.caller
    while frame.f_back is not None and (not is_user_code(frame) or frame.f_code.co_filename == "<string>"):
        if package_of(frame.f_back) == "raftlog" and package_of(frame) not in sys.stdlib_module_names:
            break  # the user's package is installed
        if frame.f_code.co_filename != "<string>" and package_of(frame) not in (
            "os",
            "collections",
            "raftlog",
        ):
            name = f"{frame.f_globals['__name__']}.{frame.f_code.co_qualname}()"
        frame = frame.f_back
    code = frame.f_code
    place = f"{code.co_qualname} ({os.path.basename(code.co_filename)}, line {frame.f_lineno})"
    return f"{place} uses {name}: {read.advice}"
