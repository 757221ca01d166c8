"""Calls in the JSON form of `json_form`: arguments by name or as words of a command line, results and declared errors.

The routes `/v1/METHOD`, the console, `raftlog call` and `Log.Call` use this module.
"""

import base64
import re
from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Any

from raftlog.machine.as_json.json_conversions import Check, check_of
from raftlog.machine.as_json.json_form import (
    BadJson,
    Form,
    RecordForm,
    default_text,
    error_form,
    form_of,
    members_of,
    parse_json,
    read_word,
)
from raftlog.machine.as_json.transcoding import transcoder_of
from raftlog.machine.errors import MachineError, sent_values
from raftlog.machine.method import Method
from raftlog.machine.values.conversions import Converted
from raftlog.machine.values.nodes import has_node
from raftlog.machine.values.type_tree import type_tree

_NAMED_WORD = re.compile(r"(?P<name>[^\W\d][^:=\s]*)(?P<is_json>:?)=(?P<value>.*)", re.DOTALL)


@cache
def arguments_form(method: Method[..., ..., Any]) -> RecordForm:
    """Return the form that reads an object of a method's arguments, and returns them all as a tuple."""
    tree = type_tree(shape := method.call.shapes[0])
    form = partial(_CheckedArguments, check_of(tree)) if has_node(tree, Converted) else RecordForm
    return form(
        method.name,
        shape,
        members_of(method.call.parameters),
        lambda fields: method.call.rules.convert(shape(**fields)),
    )


class _CheckedArguments(RecordForm):
    """The arguments of a method that takes a value with `ConvertedFrom`."""

    def __init__(self, check: Check, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._check = check

    def _read(self, data: dict[str, Any]) -> Any:
        return super()._read(self._check(data))


@cache
def result_form(method: Method[..., ..., Any]) -> Form:
    """Return the JSON form of a method's return value."""
    return form_of(method.call.result_type)


@cache
def result_transcoder(method: Method[..., ..., Any]) -> Callable[[bytes], bytes | None]:
    """Return a function that converts a method's encoded return value to JSON, or returns None if it cannot."""
    return transcoder_of(type_tree(method.call.result_type))


def read_arguments(method: Method[..., ..., Any], content: bytes) -> tuple[Any, ...]:
    """Parse a JSON object of arguments by name. Empty content stands for no arguments.

    Raises:
        BadJson: the content does not match the method's parameters.
    """
    data = parse_json(content) if content.strip() else {}
    if not isinstance(data, dict):
        example = ", ".join(f'"{name}": ...' for name in method.call.names)
        raise BadJson(f"the arguments must be a JSON object: {{{example}}}")
    arguments: tuple[Any, ...] = arguments_form(method).read(data)
    return arguments


def read_words(method: Method[..., ..., Any], words: Sequence[bytes]) -> tuple[Any, ...]:
    """Parse the arguments of a command line, each of which is `VALUE`, `NAME=VALUE` or `NAME:=JSON`.

    A value that itself has the form `NAME=...` needs its parameter's name before it, as in `value=debug=1`.

    Raises:
        BadJson: the words do not match the method's parameters.
    """
    form = arguments_form(method)
    named: dict[str, tuple[str, bool]] = {}
    positional = []
    for word in (word.decode(errors="surrogateescape") for word in words):
        match = _NAMED_WORD.fullmatch(word)
        name = match["name"].replace("-", "_") if match else ""
        name = (
            name if name.isidentifier() else ""
        )  # unlike `\w`, this accepts the vowel signs of many scripts
        name = form.present_keys.get(name, name)
        if match and name in form.members:
            if name in named:
                raise BadJson("given twice", name)
            named[name] = match["value"], bool(match["is_json"])
        elif name:
            raise BadJson(_unknown_parameter(list(form.members)), name)
        else:
            positional.append((word, False))
    unnamed = [name for name in form.members if name not in named]
    if len(positional) > len(unnamed):
        raise BadJson(f"expected at most {len(form.members)} arguments, got {len(words)}")
    data = {}
    for name, (word, is_json) in (named | dict(zip(unnamed, positional, strict=False))).items():
        content = word.encode(errors="surrogateescape")
        try:
            data[name] = (
                parse_json(content) if is_json else read_word(form.members[name].form, content.decode())
            )
        except UnicodeDecodeError:
            data[name] = {"base64": base64.b64encode(content).decode()}
        except BadJson as error:
            raise error.within(name) from None
    arguments: tuple[Any, ...] = form.read(data)
    return arguments


def _unknown_parameter(names: Sequence[str]) -> str:
    if not names:
        return "unknown parameter; the method has no parameters"
    return (
        f"unknown parameter; the method has {', '.join(names)}. To pass the whole word as a value, write its "
        "parameter's name before it, as in PARAMETER=a=b"
    )


def error_fields(error: MachineError) -> dict[str, Any]:
    """Return the fields of a declared error in the JSON form."""
    kind: type = type(error)
    return error_form(kind).write(dict(zip(error._fields, sent_values(error), strict=True)))


def signature_of(method: Method[..., ..., Any]) -> str:
    """Return a method's signature with its defaults as JSON, such as `count(prefix: str = "") -> int`."""
    parameters = (
        f"{name}: {member.form.name}" + ("" if member.required else f" = {default_text(member) or '...'}")
        for name, member in arguments_form(method).members.items()
    )
    return f"{method.name}({', '.join(parameters)}) -> {result_form(method).name}"
