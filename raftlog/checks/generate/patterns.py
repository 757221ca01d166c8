"""Generates strings that probably match a regular expression. Lookarounds and backreferences are ignored."""

import re
import string
from importlib import import_module
from random import Random
from typing import Any

_parser: Any = import_module("re._parser")
_ALPHABET = string.ascii_letters + string.digits + "_-. @"
_CATEGORIES = {
    "DIGIT": r"\d",
    "NOT_DIGIT": r"\D",
    "SPACE": r"\s",
    "NOT_SPACE": r"\S",
    "WORD": r"\w",
    "NOT_WORD": r"\W",
}


def matching_text(pattern: str, random: Random, *, repeats: int = 3) -> str:
    """Generate a string in which each repetition has up to `repeats` optional items. Return "" for a foreign syntax."""

    def generate(parts: Any) -> str:
        return "".join(generate_part(operation.name, argument) for operation, argument in parts)

    def generate_part(operation: str, argument: Any) -> str:
        match operation:
            case "LITERAL":
                return chr(argument)
            case "ANY" | "NOT_LITERAL":
                return random.choice(_ALPHABET)
            case "IN" | "CATEGORY":
                parts = argument if operation == "IN" else [(_parser.CATEGORY, argument)]
                return random.choice(_members(parts) or "~")
            case "BRANCH":
                return generate(random.choice(argument[1]))
            case "SUBPATTERN":
                return generate(argument[-1])
            case "MAX_REPEAT" | "MIN_REPEAT" | "POSSESSIVE_REPEAT":
                low, high, item = argument
                return "".join(generate(item) for _ in range(random.randint(low, min(high, low + repeats))))
            case _:
                return ""

    try:
        return generate(_parser.parse(pattern))
    except re.error:
        return ""


def _members(parts: Any) -> str:
    """Return some characters of a character class."""
    members = ""
    for operation, argument in parts:
        if operation.name == "LITERAL":
            members += chr(argument)
        elif operation.name == "RANGE":
            members += "".join(map(chr, range(argument[0], argument[1] + 1)[:128]))
        elif operation.name == "CATEGORY":
            members += "".join(re.findall(_CATEGORIES[argument.name.removeprefix("CATEGORY_")], _ALPHABET))
    is_negated = parts[0][0].name == "NEGATE"
    return "".join(letter for letter in _ALPHABET if letter not in members) if is_negated else members
