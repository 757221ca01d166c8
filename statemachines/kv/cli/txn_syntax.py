"""The text form of the conditions and operations of `raftlog kv txn`, which follows `etcdctl txn`.

A word in double quotes has the escapes of a JSON string. A word in single quotes, or without quotes, is taken as it
is, so that JSON and Windows paths stay whole. The parsers raise `ValueError` with the line and the expected form.
"""

import json
import re
from datetime import timedelta

from raftlog import parse_duration
from statemachines.cli_arguments import checked_key, encoded
from statemachines.kv import (
    MAX_TTL,
    Condition,
    Delete,
    DeletePrefix,
    Get,
    IfValue,
    IfVersion,
    Increment,
    Operation,
    Put,
    Scan,
)

_CONDITION = re.compile(
    r"""\s*(value|val|version|ver|mod|create)\s*\(((?:"(?:[^"\\]|\\.)*"|'[^']*'|[^"')])*)\)\s*(==?|!=|<|>)(?!=)(.*)""",
    re.DOTALL | re.IGNORECASE,
)
_WORD = re.compile(r"""("(?:[^"\\]|\\.)*")(?!\S)|'([^']*)'(?!\S)|([^\s"']\S*)|(\S+)""", re.DOTALL)


def parse_condition(line: str) -> Condition:
    """Parse a condition such as `value(color) = red` or `version("my key") > 0`."""
    found = _CONDITION.fullmatch(line)
    if found is None or len(words := _words(found[2])) != 1 or len(operands := _words(found[4])) != 1:
        raise ValueError(
            f"{line!r} is not a condition: write value(KEY) or version(KEY), one of = != < >, and a word"
        )
    target, key = found[1].lower(), checked_key(words[0])
    op = found[3] if found[3] != "=" else "=="
    if target.startswith("val"):
        return IfValue(key, op, encoded(operands[0]))  # type: ignore[arg-type]
    version = _integer(operands[0], line)
    if target == "create" and version != 0:
        raise ValueError(f"{line!r}: keys have no creation revision, so compare create(KEY) only with 0")
    return IfVersion(key, op, version)  # type: ignore[arg-type]


def parse_operation(line: str) -> Operation:
    """Parse an operation such as `put color red` or `del --prefix app/`."""
    verb, *words = _words(line) or [""]
    if len(words) == 3 and words[2].startswith("--"):
        words[2:] = words[2].split("=", 1)
    match verb.lower(), *words:
        case "put", key, value:
            return Put(checked_key(key), encoded(value))
        case "put", key, value, "--ttl", time:
            if not 0.001 <= (seconds := parse_duration(time)) <= MAX_TTL / 1000:
                raise ValueError(f"{line!r}: a TTL must be between 1 millisecond and 10 years")
            return Put(checked_key(key), encoded(value), ttl=timedelta(seconds=seconds))
        case "put", key, value, "--lease", lease:
            return Put(checked_key(key), encoded(value), lease=_integer(lease, line))
        case ("del" | "delete", "--prefix", prefix) | ("del" | "delete", prefix, "--prefix"):
            if not prefix:
                raise ValueError(
                    f"{line!r} would delete every key: use `raftlog kv delete --prefix ''` for that"
                )
            return DeletePrefix(checked_key(prefix))
        case ("get", "--prefix", prefix) | ("get", prefix, "--prefix"):
            return Scan(checked_key(prefix))
        case "del" | "delete", key if key != "--prefix":
            return Delete(checked_key(key))
        case "get", key if key != "--prefix":
            return Get(checked_key(key))
        case "incr", key:
            return Increment(checked_key(key))
        case "incr", key, amount:
            return Increment(checked_key(key), _integer(amount, line))
        case _:
            raise ValueError(
                f"{line!r} is not an operation: write put KEY VALUE [--ttl TIME | --lease ID], get [--prefix] KEY, "
                "del [--prefix] KEY or incr KEY [BY], and quote words with spaces"
            )


def parse_script(text: str) -> tuple[list[Condition], list[Operation], list[Operation]]:
    """Parse the conditions, the operations on success and those on failure. An empty line ends each part."""
    conditions, branches, part = list[Condition](), (list[Operation](), list[Operation]()), 0
    for number, line in enumerate(re.split(r"\r\n?|\n", text), 1):
        try:
            if not line.strip():
                part += 1
            elif line.lstrip().startswith("#"):
                continue
            elif part == 0:
                conditions.append(parse_condition(line))
            elif part <= 2:
                branches[part - 1].append(parse_operation(line))
            else:
                raise ValueError(
                    "a transaction has three parts, and each empty line ends one: remove empty lines"
                )
        except ValueError as error:
            raise ValueError(f"line {number}: {error}") from None
    return conditions, *branches


def _words(text: str) -> list[str]:
    words = []
    for double_quoted, single_quoted, plain, malformed in _WORD.findall(text):
        if malformed:
            raise ValueError(f"{text!r} has an unclosed quote, or no space after a closing quote")
        try:
            words.append(json.loads(double_quoted, strict=False) if double_quoted else single_quoted or plain)
        except ValueError:
            raise ValueError(
                f"{double_quoted} has an unknown escape: double the backslash, or use single quotes"
            ) from None
    return words


def _integer(word: str, line: str) -> int:
    if not re.fullmatch(r"[-+]?[0-9]{1,19}", word) or not -(2**63) <= int(word) < 2**63:
        raise ValueError(f"{line!r}: {word!r} is not an integer of 64 bits")
    return int(word)
