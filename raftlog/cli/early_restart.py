"""Gives `raftlog serve` and `raftlog cluster` their hash seed before the imports, which take most of a start."""

import os
import sys
from collections.abc import Sequence
from contextlib import suppress

from raftlog.util.process import hash_seed

_RESTARTING_COMMANDS = frozenset(("serve", "cluster", "at", "history", "restore", "salvage"))


def restart_if_needed() -> None:
    """Let the command in `sys.argv` restart with another hash seed, and restart now if its seed is known."""
    words = sys.argv[1:]
    name = next((word for word in words if not word.startswith("-")), "")
    # A program that has changed its arguments would do something else if it started again.
    if name not in _RESTARTING_COMMANDS or sys.orig_argv[-len(words) :] != words or not sys.executable:
        return
    hash_seed.claim(sys.orig_argv)
    if name == "cluster":  # whose nodes may be forks
        hash_seed.restart_for_node(None)
    elif name == "serve" and (directory := _data_directory(words)):
        hash_seed.restart_for_node(os.path.expanduser(directory))


def _data_directory(words: Sequence[str]) -> str:
    """Return the data directory of `raftlog serve`, or "" to leave that to the command itself."""
    directory, config = _value_of("--data-dir", words), os.path.expanduser(_value_of("--config", words))
    if directory or not os.path.isfile(config):  # a pipe can be read only once
        return directory
    import tomllib

    from raftlog.util.text import decode_text

    with suppress(OSError, ValueError, RecursionError), open(config, "rb") as file:
        settings = tomllib.loads(decode_text(file.read()))
        return str(settings.get("data-dir") or settings.get("data_dir") or "")
    return ""


def _value_of(flag: str, words: Sequence[str]) -> str:
    value = ""
    for word, following in zip(words, (*words[1:], ""), strict=True):
        if word == flag:
            value = following
        elif word.startswith(f"{flag}="):
            value = word.removeprefix(f"{flag}=")
    return value
