"""Turns errors into sentences for the console."""

import inspect
import re

from raftlog.machine.calls import fields_of
from raftlog.machine.errors import MachineError

_NOTHING_CHANGED = re.compile(r"[;,.] nothing (was changed|of it was done)", re.IGNORECASE)
_WORD_BOUNDARY = re.compile(r"(?<=[a-z0-9])(?=[A-Z])")


def sentence(text: str) -> str:
    """Add a full stop, and capitalize the first word unless it looks like a name such as `n1`."""
    first = text.partition(" ")[0]
    text = text[:1].upper() + text[1:] if first.isalpha() and first.islower() else text
    return text if text.endswith((".", "!", "?")) else f"{text}."


def explain(error: MachineError) -> str:
    """Describe a declared error by its message, its field `reason`, or else its docstring or name and its fields."""
    kind, fields = type(error), fields_of(error)
    if str(error) != repr(error):
        return sentence(str(error))
    if isinstance(reason := fields.get("reason", fields.get("sentence")), str) and reason:
        return sentence(reason)
    text = inspect.cleandoc(kind.__doc__ or "").partition("\n\n")[0].replace("\n", " ")
    if not text or text.startswith(f"{kind.__name__}("):  # `dataclass` makes up a missing docstring
        text = _WORD_BOUNDARY.sub(" ", kind.__name__).lower()
    text = _NOTHING_CHANGED.sub("", text).removesuffix(".")
    others = ", ".join(f"{name}: {value!r}" for name, value in fields.items() if f"`{name}`" not in text)
    text = re.sub(r"`([^`]*)`", lambda found: str(fields.get(found[1], found[1])), text)
    return sentence(f"{text} ({others})" if others else text)
