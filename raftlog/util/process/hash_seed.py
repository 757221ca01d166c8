"""This process's hash seed, which decides the order of sets, and how a process gets the seed of its cluster.

Python reads the seed from `PYTHONHASHSEED` at its start, so a process can change the seed only by executing itself
again. A cluster's seed is in its log (`raftlog.machine.builtin.secret_table`), and each node keeps a copy in `FILE`.
The seed is secret, because a client that knows it can choose keys that collide in a dict. 0 stands for no known seed.

`raftlog serve` runs this module before its other imports, so it may import only small parts of the standard library.
"""

import os
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import NoReturn

FILE = "hashseed"
"""The file in a data directory that has the cluster's seed, as decimal digits and a newline."""
VARIABLE = "PYTHONHASHSEED"
ORIGIN_VARIABLE = "RAFTLOG_HASH_SEED_ORIGIN"
"""Says that raftlog has set `VARIABLE`, and not an operator, whose value may be known to anybody."""
_LAUNCHER, _RESTART = "launcher", "restart"
_SEEDS = range(1, 1 << 32)
_PLAIN_FLAGS = frozenset("-bBdEiIOPqRsSuvm")
_FLAGS_AGAINST_SEED = str.maketrans({"E": "", "R": "", "I": "sP"})


class _Process:
    seed: int | None = None
    """The seed with which this interpreter was started; None until that is determined."""
    origin = ""
    command: Sequence[str] = ()
    """The command line that starts this process again; empty if the process must not restart."""
    seed_for_nodes = 0


class RestartWanted(BaseException):
    """Unwinds a command of the command line, which then starts again with this hash seed."""

    def __init__(self, seed: int, flags: Sequence[str] = ()) -> None:
        super().__init__("the process must restart with the cluster's hash seed")
        self.seed = seed
        self.flags = flags
        """Further flags for the command."""


def current() -> int:
    """Return the seed of this interpreter, or 0 if Python has chosen a random key or hashes without a key."""
    if _Process.seed is None:
        seed = _parse(os.environ.get(VARIABLE, ""))
        _Process.seed = seed if seed and _is_in_use(seed) else 0
    return _Process.seed


def secret() -> int:
    """Return the seed of this interpreter if raftlog has chosen it, or else 0."""
    return current() if _Process.origin else 0


def claim(command: Sequence[str] = ()) -> None:
    """Take a seed that raftlog has chosen out of the environment, so that users' programs do not inherit it.

    `command` is the command line with which this process may start again.
    """
    _Process.command = command
    if origin := os.environ.pop(ORIGIN_VARIABLE, ""):
        _Process.seed, _Process.origin = None, origin
        current()
        os.environ.pop(VARIABLE, None)


def may_restart() -> bool:
    """Return whether this process may start again from its beginning."""
    return bool(_Process.command)


def forbid_restart() -> None:
    """Note that this process has used its input or written output, and so must not start again."""
    _Process.command = ()


def restart_for_node(directory: str | os.PathLike[str] | None) -> None:
    """Restart with the seed in a data directory, or else with a new secret seed, unless this process has that seed.

    A node with a new seed offers that seed to its cluster, so the first leader need not restart again.
    """
    if not may_restart() or _Process.origin == _RESTART:
        return
    if directory is not None and (stored := read(directory)):
        if stored != secret():
            restart(stored)
    # Nodes of an earlier release may share their operator's seed, and need it until the log names another seed.
    elif not secret() and not (current() and directory and os.path.exists(f"{directory}/identity")):
        restart(generate())


def restart(seed: int, flags: Sequence[str] = ()) -> NoReturn:
    """Replace this process with a new interpreter that has this seed. The process id and the standard streams stay."""
    environment = dict(os.environ)
    if sys.flags.ignore_environment:  # the new interpreter must read the seed, and nothing else
        environment = {name: value for name, value in environment.items() if not name.startswith("PYTHON")}
    environment |= {VARIABLE: str(seed), ORIGIN_VARIABLE: _RESTART}
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError, AttributeError):
            stream.flush()
    os.execve(sys.executable, [sys.executable, *_admitting_seed(_Process.command[1:]), *flags], environment)


def variables_for_nodes(directories: Iterable[str | os.PathLike[str]]) -> dict[str, str]:
    """Return the environment variables with which the nodes of these data directories need no restart."""
    _Process.seed_for_nodes = _Process.seed_for_nodes or secret() or generate()
    seed = next(filter(None, map(read, directories)), _Process.seed_for_nodes)
    return {VARIABLE: str(seed), ORIGIN_VARIABLE: _LAUNCHER}


def generate() -> int:
    """Return a new secret seed."""
    return _SEEDS[int.from_bytes(os.urandom(8)) % len(_SEEDS)]


def read(directory: str | os.PathLike[str]) -> int:
    """Return the seed in a data directory, or 0 if it cannot be read. The node then learns the seed from its log."""
    with suppress(OSError, ValueError), open(os.path.join(directory, FILE), encoding="ascii") as file:
        return _parse(file.read(16))
    return 0


def write(directory: str | os.PathLike[str], seed: int) -> None:
    """Store a seed in a data directory, readable only by the owner. Raises OSError."""
    from raftlog.util.files.fsync import sync_file

    if read(directory) != seed:
        descriptor = os.open(os.path.join(directory, FILE), os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with open(descriptor, "w", encoding="ascii") as file:
            file.write(f"{seed}\n")
            file.flush()
            sync_file(descriptor)


def _parse(text: str) -> int:
    with suppress(ValueError):
        return seed if (seed := int(text)) in _SEEDS else 0
    return 0


def _is_in_use(seed: int) -> bool:
    """Return whether the interpreter has this seed. A flag may have disabled the variable, or a program changed it."""
    import ctypes

    expected = bytearray()
    for _ in range(16):  # `lcg_urandom` in CPython's bootstrap_hash.c
        seed = (seed * 214013 + 2531011) & 0xFFFF_FFFF
        expected.append(seed >> 16 & 0xFF)
    try:
        return bytes((ctypes.c_char * 16).in_dll(ctypes.pythonapi, "_Py_HashSecret")) == expected
    except ValueError:  # this build does not export its key
        return not sys.flags.ignore_environment


def _admitting_seed(words: Sequence[str]) -> list[str]:
    """Return an interpreter's arguments without the flags that make it ignore `VARIABLE`."""
    kept, rest = list[str](), list(words)
    while rest and rest[0].startswith("-") and rest[0] not in ("-c", "--"):
        if (word := rest.pop(0)) in ("-W", "-X"):
            kept += [word, rest.pop(0)]
            continue
        if _PLAIN_FLAGS.issuperset(word):
            word = word.translate(_FLAGS_AGAINST_SEED)
        kept += [word] * (word != "-")
    return [*kept, *rest]
