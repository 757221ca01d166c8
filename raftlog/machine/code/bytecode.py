"""Represents a module that has no source by its bytecode, as a text that is equal wherever the module was compiled."""

import dis
import marshal
import sys
from base64 import decodebytes, encodebytes
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from importlib.machinery import SourceFileLoader
from importlib.util import MAGIC_NUMBER, resolve_name
from types import CodeType
from typing import Any

_HEADER = f"# bytecode {MAGIC_NUMBER.hex()}\n"
_WITHOUT_REFERENCES = 2
"""The last version of `marshal` whose output does not depend on reference counts."""


def encode_bytecode(code: CodeType) -> str:
    """Return the text of a module's or a function's code, without the path at which it was compiled."""
    return _HEADER + encodebytes(marshal.dumps(_converted(code, ""), _WITHOUT_REFERENCES)).decode()


def decode_bytecode(text: str, file: str) -> CodeType:
    """Return the code in a text of `encode_bytecode`. Raises ImportError if another Python has compiled the code."""
    if not text.startswith(_HEADER):
        raise ImportError(f"{file} has no source, and was compiled for another version of Python")
    content = decodebytes(text.removeprefix(_HEADER).encode())
    code: CodeType = _converted(marshal.loads(content), file)  # noqa: S302 - as trusted as any stored source
    return code


def definitions_in(module: CodeType) -> str:
    """Return the text of a module's functions and classes, without the values that are assigned outside of them."""
    return "".join(encode_bytecode(each) for each in module.co_consts if isinstance(each, CodeType))


def imports_in(module: CodeType, package: str) -> Iterator[str]:
    """Yield the absolute names that a module may import, also inside functions."""
    for code in with_nested(module):
        steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
        for level, names, step in zip(steps, steps[1:], steps[2:], strict=False):
            if step.opname == "IMPORT_NAME":
                with suppress(ImportError):
                    origin = resolve_name("." * level.argval + step.argval, package)
                    yield from (origin, *(f"{origin}.{name}" for name in names.argval or ()))


def words_in(module: CodeType) -> list[str]:
    """Return the global names, the attributes and the strings in a module."""
    return [
        word
        for code in with_nested(module)
        for word in (*code.co_names, *code.co_consts)
        if type(word) is str
    ]


def with_ordered_sets(code: CodeType) -> CodeType:
    """Return code whose set literals have the same order in all processes with one hash seed.

    Python rebuilds a constant set if the process has already interned one of its strings, which can change the order.
    """
    constants, is_changed = list(code.co_consts), False
    for at, each in enumerate(constants):
        if type(each) is CodeType:
            constants[at] = with_ordered_sets(each)
        elif type(each) is frozenset and str in map(type, each):
            members = (sys.intern(member) if type(member) is str else member for member in each)
            constants[at] = frozenset(sorted(members, key=ascii))
        else:
            continue
        is_changed = is_changed or constants[at] is not each
    return code.replace(co_consts=tuple(constants)) if is_changed else code


@cache
def order_sets_of_libraries() -> None:
    """Give the set literals of all later imports one order, whether or not a module has cached bytecode.

    A node may compile a library at its first start, and load the bytecode when it replays its log.
    """

    def as_if_cached(original: Callable[..., CodeType]) -> Callable[..., CodeType]:
        return lambda *args, **kwargs: marshal.loads(marshal.dumps(original(*args, **kwargs)))  # noqa: S302

    def ordered(original: Callable[..., CodeType]) -> Callable[..., CodeType]:
        return lambda *args, **kwargs: with_ordered_sets(original(*args, **kwargs))

    loader: Any = SourceFileLoader
    loader.source_to_code, loader.get_code = as_if_cached(loader.source_to_code), ordered(loader.get_code)


def with_nested(code: CodeType) -> Iterator[CodeType]:
    """Yield a code object and, depth first, those of all functions and classes within it."""
    yield code
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from with_nested(each)


def _converted(constant: Any, file: str) -> Any:
    """Convert a constant to its stored form or back: set the file of all code, and exchange slices and lists.

    `_WITHOUT_REFERENCES` cannot hold a slice. A list can stand for it, because no constant is a list.
    """
    match constant:
        case CodeType():
            return constant.replace(co_filename=file, co_consts=_converted(constant.co_consts, file))
        case tuple():
            return tuple(_converted(each, file) for each in constant)
        case slice():
            return [constant.start, constant.stop, constant.step]
        case list():
            return slice(*constant)
        case _:
            return constant
