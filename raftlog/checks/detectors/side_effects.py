"""`EffectDetector`: catches commands that use clocks, randomness, the locale, files, sockets or processes.

The detector is a `sys.setprofile` hook; `effect_of` classifies each call that the hook sees. `check_machine` and
the laboratory run commands under it.

Formatting by locale is reported only if the module takes its locale from the environment. With a locale set by
name, all nodes format alike.
"""

import _io
import _socket
import ast
import datetime as dt
import dis
import functools
import gc
import linecache
import os
import platform
import random
import re
import sys
import tempfile
import uuid
from collections.abc import Callable, Iterator, Sequence
from types import CodeType, FrameType, ModuleType
from typing import Any, Final, TypeVar

from raftlog.checks import debugging
from raftlog.machine.sandbox.calls import OutsideEffect

LOCALE_ADVICE: Final = (
    "every node has its own locale: set one by name, or format the text without it, as in f'{amount:,.2f}'"
)
_NODES_LOCALE: Final = re.compile(
    r"setlocale\([\w.]+,\s*(\"\"|'')\s*\)|getdefaultlocale\(|getlocale\(|getpreferredencoding\("
)
_LOCALE_DIRECTIVES: Final = re.compile(r"%-?[aAbBcpxX]|^[^%]*n$")
"""Matches locale-dependent formats: names of days and months, and numbers with separators."""

T = TypeVar("T")

CLOCK_ADVICE = "every node reads another time: use context.log_time, or context.now for a datetime"
RANDOM_ADVICE = "every node gets different random numbers: use context.random"
_RANDOM_ADVICE_BY_MODULE: Final = {
    "uuid": "every node gets another id: use context.unique_id",
    "secrets": "every node gets another secret: let the client create the secret, and pass it as an argument",
}
ZONE_ADVICE = "every node has its own time zone: use {}"
_MEMORY_ADVICE = "memory use differs between nodes with the same state: count items or characters"
_THREAD_ADVICE = (
    "every node applies commands in other threads: keep what a command needs in annotated attributes"
)
_EVENT_LOOP_ADVICE = (
    "work that a node schedules for later is not in the log:"
    " store the time when it is due (context.log_time), and let the next"
    " command do it"
)
_IO_ADVICE = (
    "every node does that by itself, and again when it replays its log: let clients send what a command needs to know, "
    "and do what follows from it in a handler of events (`raftlog docs events#side-effects`)"
)

_CLOCKS = frozenset(
    stem + unit
    for stem in ("time", "monotonic", "perf_counter", "process_time", "thread_time", "clock_gettime")
    for unit in ("", "_ns")
)
_ARGUMENTS_WITH_TIME: Final = {"localtime": 1, "gmtime": 1, "ctime": 1, "asctime": 1, "strftime": 2}
"""Functions of the `time` module that read the clock unless they get this many arguments."""
_MEMORY_FUNCTIONS: Final = frozenset(
    (
        "getsizeof",
        "getrefcount",
        "getallocatedblocks",
        "get_count",
        "get_objects",
        "get_referrers",
        "getrusage",
    )
)
"""Functions that report memory usage."""
_BY_LOCALE: Final = frozenset(("strxfrm", "strcoll"))
_CALLS_ITS_KEY: Final = frozenset(("sorted", "sort", "min", "max", "map", "cmp_to_key"))
"""Built-ins that can call a C key function without causing a profile event."""
_PURE = frozenset(("fspath", "_path_normpath", "_path_splitroot_ex", "strerror"))
EXEMPT_PACKAGES = frozenset(("importlib", "logging", "warnings", "traceback", "linecache", "zoneinfo")) | {
    "pdb", "bdb", "cProfile", "coverage", "hypothesis", "pytest", "_pytest", "_strptime", "structlog", "loguru",
}  # fmt: skip
"""Packages that may read files and clocks during a command, because the command's result does not depend on that."""

LIBRARIES = sys.stdlib_module_names | {"raftlog", "jepsen_like"}
"""Top-level packages that are not user code."""


class WatchedArguments(list[str]):
    """A replacement for `sys.argv` whose reads are Python calls, so that a profile hook can see them."""

    def __getitem__(self, index: Any) -> Any:
        return super().__getitem__(index)

    def __contains__(self, value: object) -> bool:
        return super().__contains__(value)

    def __iter__(self) -> Iterator[str]:
        return super().__iter__()

    def __len__(self) -> int:
        return super().__len__()


READS_ARGUMENTS: Final = frozenset(
    getattr(WatchedArguments, name).__code__
    for name in ("__getitem__", "__contains__", "__iter__", "__len__")
)
"""The code objects that run when `WatchedArguments` is read."""
_READS: Final[dict[CodeType, str]] = {
    **{method.__code__: "os.environ" for method in (type(os.environ).__getitem__, type(os.environ).__iter__)},
    **{
        getattr(platform, name).__code__: f"platform.{name}()"
        for name in ("uname", "node", "system", "machine", "release", "version", "processor", "platform")
    },
    tempfile.gettempdir.__code__: "tempfile.gettempdir()",
    uuid.getnode.__code__: "uuid.getnode()",
    **dict.fromkeys(READS_ARGUMENTS, "sys.argv"),
}
"""Python functions that may return cached outside data without a system call, with their names for messages."""


class EffectDetector:
    """Runs commands, and blocks the first call that is nondeterministic or has a side effect.

    The call raises `OutsideEffect` instead of running. `effect` keeps the description even if the command catches it.
    """

    def __init__(self) -> None:
        self.effect: str | None = None
        self._is_print_unexplained = False
        """Whether a `print` is running that has not written to a standard stream yet."""

    def run(self, work: Callable[[], T]) -> T:
        """Call `work` under the detector, which makes it several times slower."""
        previous_hook, gc_was_enabled = sys.getprofile(), gc.isenabled()
        arguments, sys.argv = sys.argv, WatchedArguments(sys.argv)
        gc.disable()  # or finalizers of other objects would run here, and be taken for the command's work
        sys.setprofile(self._on_profile_event)
        try:
            return work()
        finally:
            sys.setprofile(None)
            restore_profiler(previous_hook)
            sys.argv = arguments
            if gc_was_enabled:
                gc.enable()

    def _on_profile_event(self, frame: FrameType, event: str, arg: Any) -> None:
        if event == "return" or (event == "c_return" and arg is not print):  # half of all events
            return
        effect = effect_of(frame, event, arg) or self._effect_of_print(frame, event, arg)
        if effect is not None and not _is_exempt(frame):
            self.effect = self.effect or _describe_place(frame, *effect)
            raise OutsideEffect(self.effect)

    def _effect_of_print(self, frame: FrameType, event: str, arg: Any) -> tuple[str, str] | None:
        """Report a `print` to a file. The hook sees no arguments, so it finds that out only afterwards."""
        if arg is print and event == "c_call":
            self._is_print_unexplained = debugging.is_stdout_filtered()
        elif self._is_print_unexplained and frame.f_code is debugging.STREAM_WRITE:
            self._is_print_unexplained = False
        elif self._is_print_unexplained and arg is print and event == "c_return":
            return "print() with another file than sys.stdout or sys.stderr", _IO_ADVICE
        return None


def restore_profiler(profiler: Any) -> None:
    """Reinstall what `sys.getprofile` returned. Under `cProfile` on Python 3.11, that is an object and no function."""
    sys.setprofile(profiler if callable(profiler) else None)
    if not callable(profiler) and hasattr(profiler, "enable"):
        profiler.enable()


def effect_of(frame: FrameType, event: str, arg: Any) -> tuple[str, str] | None:
    """Classify a profile event. Return the name of the forbidden call and advice, or None if the event is harmless."""
    if event == "c_call":
        return _effect_of_function(arg, frame)
    return _effect_of_call(frame) if event == "call" else None


def _effect_of_function(function: Any, caller: FrameType) -> tuple[str, str] | None:
    """Return the name and advice for a forbidden C function, or None if commands may call it."""
    owner, name = getattr(function, "__self__", None), function.__name__
    if name in _CALLS_ITS_KEY and _BY_LOCALE.intersection(caller.f_code.co_names):
        return ("locale.strxfrm()", LOCALE_ADVICE) if _caller_uses_node_locale(caller) else None
    if isinstance(owner, ModuleType):
        return _effect_of_module_function(owner.__name__, name, caller)
    if owner is random._inst:
        return f"random.{name}()", RANDOM_ADVICE
    if isinstance(owner, dt.date) or (isinstance(owner, type) and issubclass(owner, dt.date)):
        return _effect_of_date(owner, name, caller)
    if isinstance(owner, _socket.socket):
        return f"socket.{name}()", _IO_ADVICE
    if isinstance(owner, _io._IOBase) and not isinstance(owner, _io.BytesIO | _io.StringIO):
        return f"{name}() of a file", _IO_ADVICE
    return None


def _effect_of_date(owner: Any, name: str, caller: FrameType) -> tuple[str, str] | None:
    """Return the name and advice for a date or datetime method that uses the clock or local time zone, or None."""
    if isinstance(owner, type):
        if name in ("now", "utcnow", "today"):
            return f"{owner.__name__}.{name}()", CLOCK_ADVICE
        if name == "fromtimestamp" and _argument_count(caller) == 1:
            return f"{owner.__name__}.fromtimestamp() without a zone", ZONE_ADVICE.format(
                "datetime.fromtimestamp(seconds, UTC)"
            )
    elif name in ("timestamp", "astimezone") and isinstance(owner, dt.datetime):
        if owner.tzinfo is None or (name == "astimezone" and _argument_count(caller) == 0):
            return f"datetime.{name}() without a zone", ZONE_ADVICE.format("datetimes with tzinfo=UTC")
    return None


def _effect_of_module_function(module: str, name: str, caller: FrameType) -> tuple[str, str] | None:
    """Return the name and advice for a forbidden function of a C module, or None."""
    match module:
        case "time" if name in _CLOCKS:
            return f"time.{name}()", CLOCK_ADVICE
        case "time" if name in _ARGUMENTS_WITH_TIME:
            if (
                argument_count := _argument_count(caller)
            ) is not None and argument_count < _ARGUMENTS_WITH_TIME[name]:
                return (
                    f"time.{name}() without a time",
                    f"{CLOCK_ADVICE}, as in time.gmtime(context.log_time / 1e6)",
                )
            is_local = name in ("localtime", "ctime")
            return (f"time.{name}()", ZONE_ADVICE.format("time.gmtime(seconds)")) if is_local else None
        case "time" if name == "mktime":
            return "time.mktime()", ZONE_ADVICE.format("calendar.timegm()")
        case "time" if name == "sleep":
            return "time.sleep()", "every node waits, and blocks all its clients: sleep in the client"
        case "posix" if name == "urandom":
            return "os.urandom()", RANDOM_ADVICE
        case "posix" if name not in _PURE:
            return f"os.{name}()", _IO_ADVICE
        case "_socket" if name.startswith("get"):
            return f"socket.{name}()", _IO_ADVICE
        case "_uuid":
            return "uuid.uuid1()", CLOCK_ADVICE
        case "io" | "_io" if name in ("open", "open_code"):
            return "open()", _IO_ADVICE
        case "builtins" if name == "input":
            return "input()", _IO_ADVICE
        case "_thread" if name in ("start_new_thread", "start_joinable_thread"):
            return "a thread", _IO_ADVICE
        # Only in user code, because reprlib calls get_ident harmlessly.
        case "_thread" if name in ("get_ident", "get_native_id") and is_user_code(caller):
            return f"threading.{name}()", _THREAD_ADVICE
        case "sys" | "gc" | "resource" if name in _MEMORY_FUNCTIONS and is_user_code(caller):
            return f"{module}.{name}()", _MEMORY_ADVICE
        case "_asyncio" if name in ("get_event_loop", "get_running_loop"):
            return "the event loop", _EVENT_LOOP_ADVICE
        case "_locale" if _caller_uses_node_locale(caller):
            return f"locale.{name}()", LOCALE_ADVICE
        case "_posixsubprocess":
            return "another process", _IO_ADVICE
        case _:
            return None


def _effect_of_call(frame: FrameType) -> tuple[str, str] | None:
    """Return the name and advice for a forbidden call of a Python function, or None."""
    code = frame.f_code
    if code is random.Random.seed.__code__ and frame.f_locals.get("a") is None:
        return "random.Random() without a seed", RANDOM_ADVICE
    if is_user_code(frame) and (text := format_by_locale(frame)):
        return text, LOCALE_ADVICE
    return (_READS[code], _IO_ADVICE) if code in _READS else None


@functools.lru_cache(maxsize=64)
def file_uses_node_locale(file: str) -> bool:
    """Return whether a source file sets the locale from the environment, or reads the locale."""
    return bool(_NODES_LOCALE.search("".join(linecache.getlines(file))))


def format_by_locale(frame: FrameType) -> str:
    """Describe the first format in a frame's function that depends on the node's locale, or return ""."""
    code = frame.f_code
    return _format_in(code) if file_uses_node_locale(code.co_filename) else ""


@functools.lru_cache(maxsize=256)
def _format_in(code: CodeType) -> str:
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
    return frame is not None and file_uses_node_locale(frame.f_code.co_filename)


def _argument_count(caller: FrameType) -> int | None:
    """Return the number of arguments of the C call that `caller` is making, or None if the bytecode does not say."""
    offset, code = caller.f_lasti, caller.f_code.co_code
    return code[offset + 1] if dis.opname[code[offset]] in ("CALL", "PRECALL", "CALL_KW") else None


def _is_exempt(frame: FrameType | None) -> bool:
    """Return whether `debugging` or exempt code is on the stack between a frame and the detector."""
    while frame is not None and frame.f_code is not EffectDetector.run.__code__:
        if is_exempt_code(frame) or _module(frame) == debugging.__name__:
            return True
        frame = frame.f_back
    return False


def _describe_place(frame: FrameType | None, call_name: str, advice: str) -> str:
    """Build the message for a call that `EffectDetector` has blocked."""
    frames: list[FrameType] = []
    while frame is not None and frame.f_code is not EffectDetector.run.__code__:
        frames.append(frame)
        frame = frame.f_back
    harness_packages = {
        "raftlog",
        package_of(frame.f_back) if frame is not None and frame.f_back is not None else "",
    }
    outside_harness = [
        caller
        for caller in frames
        if package_of(caller) not in harness_packages or caller.f_code.co_filename == "<string>"
    ]
    is_enough = any(caller.f_code.co_filename != "<string>" for caller in outside_harness)
    return describe_effect(outside_harness if is_enough else frames, call_name, advice)


def describe_effect(frames: Sequence[FrameType], call_name: str, advice: str) -> str:
    """Build the message for a forbidden call: the line in the state machine's package, what it calls, and advice.

    `frames` begins with the innermost frame.
    """
    if any(caller.f_code.co_filename == "<string>" for caller in frames):  # the __init__ of a dataclass
        frames = [caller for caller in frames if caller.f_code.co_filename != "<string>"] or frames
        call_name = f"{call_name} as a default_factory"
    # The outermost frame belongs to the state machine's package. Blame that package's innermost frame, and name the
    # library function that it called.
    package = package_of(frames[-1])
    depth = next(n for n, caller in enumerate(frames) if package_of(caller) == package)
    if depth and not (call_name == "os.environ" and package_of(frames[depth - 1]) in ("os", "collections")):
        public_module = _module(frames[depth - 1]).partition("._")[
            0
        ]  # Python 3.13 has Path in pathlib._local
        call_name = f"{public_module}.{frames[depth - 1].f_code.co_qualname}()"
        if advice == RANDOM_ADVICE:
            advice = _RANDOM_ADVICE_BY_MODULE.get(public_module, advice)
    code = frames[depth].f_code
    place = f"{code.co_qualname} ({os.path.basename(code.co_filename)}, line {frames[depth].f_lineno})"
    return f"{place} uses {call_name}: {advice}"


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))


def package_of(frame: FrameType) -> str:
    """Return the top-level package of the code that runs in a frame."""
    return _module(frame).partition(".")[0]


def is_exempt_code(frame: FrameType) -> bool:
    """Return whether a frame runs code whose effects do not reach a command's result."""
    return package_of(frame) in EXEMPT_PACKAGES or _module(frame) == "pydantic.plugin._loader"


def is_user_code(frame: FrameType) -> bool:
    """Return whether a frame runs the user's code rather than a library's."""
    return (
        (package := package_of(frame)) not in LIBRARIES
        and not package.startswith("namedtuple_")  # the generated `__new__`, also of raftlog's own tuples
        and "site-packages" not in frame.f_code.co_filename
    )
