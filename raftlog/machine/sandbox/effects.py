"""The functions that use the network, start a process or thread, or change a file.

Reading files and variables is no effect here. A library may read a file only while its cache is cold, so a rejection
would itself make replicas differ. For the same reason, a connection or a pool that is already open is rejected too.
"""

import _interpreters
import _io
import _posixsubprocess
import _socket
import _sqlite3
import _ssl
import _thread
import builtins
import os
import posix
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from functools import partial
from typing import Any, Final, TypeAlias

from raftlog.machine.sandbox.scope import WRITE_FILE, Outside, Source, SourceKind

Original: TypeAlias = Callable[..., Any]

_START_THREAD: Final = "start a thread"
_USE_NETWORK: Final = "use the network"
_START_PROCESS: Final = "start a process"
_STREAMS: Final = (1, 2, os.devnull, "/dev/stdout", "/dev/stderr")
_WRITING_FLAGS: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC


def _always(action: str, outside: Outside, original: Original, /, *args: Any, **kwargs: Any) -> Any:
    outside.before_effect(action)
    return original(*args, **kwargs)


def _open(outside: Outside, original: Original, file: Any, mode: str = "r", *args: Any, **kwargs: Any) -> Any:
    if not set(mode).isdisjoint("wax+") and file not in _STREAMS:
        outside.before_effect(WRITE_FILE)
    return original(file, mode, *args, **kwargs)


def _open_descriptor(
    outside: Outside, original: Original, path: Any, flags: int, *args: Any, **kwargs: Any
) -> Any:
    if flags & _WRITING_FLAGS and path not in _STREAMS:
        outside.before_effect(WRITE_FILE)
    return original(path, flags, *args, **kwargs)


def _write(outside: Outside, original: Original, file: Any, data: Any, /) -> Any:
    """Write to a file that was opened before the command. A standard stream has a number or a name in brackets."""
    name = getattr(file, "name", None)
    if isinstance(name, str | os.PathLike) and name not in _STREAMS and not str(name).startswith("<"):
        if all(getattr(stream, "name", None) != name for stream in (sys.stdout, sys.stderr)):
            outside.before_effect(WRITE_FILE)
    return original(file, data)


def _connect_sqlite(outside: Outside, original: Original, database: Any, *args: Any, **kwargs: Any) -> Any:
    """Open a database in memory, or an existing file for reading only."""
    name = os.fsdecode(database)
    if not name or ":memory:" in name or "mode=memory" in name or outside.may_change_files:
        return original(database, *args, **kwargs)
    if not os.path.exists(name) and "mode=ro" not in name and "immutable=1" not in name:
        outside.before_effect(WRITE_FILE)
    connection = original(database, *args, **kwargs)
    connection.execute("pragma query_only = on")
    return connection


_ALWAYS: Final = (
    (_USE_NETWORK, _socket.socket, "__init__ connect connect_ex send sendall sendto sendmsg"),
    (
        _USE_NETWORK,
        _socket,
        "getaddrinfo gethostbyname gethostbyname_ex gethostbyaddr getnameinfo socketpair",
    ),
    (_USE_NETWORK, _ssl._SSLSocket, "write"),  # type: ignore[attr-defined]
    (_START_PROCESS, posix, "system fork forkpty posix_spawn posix_spawnp execv execve"),
    (_START_PROCESS, _posixsubprocess, "fork_exec"),
    (_START_PROCESS, ProcessPoolExecutor, "submit"),
    (_START_THREAD, _thread, "start_new_thread start_joinable_thread"),
    (_START_THREAD, threading.Thread, "start"),
    (_START_THREAD, ThreadPoolExecutor, "submit"),
    (
        WRITE_FILE,
        posix,
        "remove unlink mkdir rmdir rename replace truncate link symlink chmod chown utime mkfifo",
    ),
    ("use another interpreter", _interpreters, "create exec call run_string run_func"),
    ("wait for input", builtins, "input"),
)
_FUNCTIONS: Final[tuple[tuple[Any, str, Callable[..., Any]], ...]] = (
    *((owner, name, partial(_always, action)) for action, owner, names in _ALWAYS for name in names.split()),
    (_io, "open", _open),
    *(
        (cls, "write", _write)
        for cls in (_io.TextIOWrapper, _io.BufferedWriter, _io.BufferedRandom, _io.FileIO)
    ),
    (posix, "open", _open_descriptor),
    (_sqlite3, "connect", _connect_sqlite),
)
EFFECTS: Final = tuple(Source(owner, name, SourceKind.EFFECT, inside) for owner, name, inside in _FUNCTIONS)
HOST_NAMES: Final = tuple(
    Source(owner, name, SourceKind.HOST, lambda outside, original: original())
    for owner, name in ((posix, "getpid"), (posix, "getppid"), (posix, "uname"), (_socket, "gethostname"))
)
