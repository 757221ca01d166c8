"""Redirects functions that CPython implements in C, so that references which already exist follow.

Replacing a module's attribute would miss `from heapq import heappush`, and every stored reference. So this module
changes the function object itself. The `__dict__` of a class's instances and the methods of a container can be
redirected too. This is the only place that writes into CPython's objects, and its tests run on every supported Python.
"""

import ctypes
import gc
from collections.abc import Callable
from types import BuiltinFunctionType, GetSetDescriptorType, ModuleType
from typing import Any, ClassVar, Final

_TAKES_TUPLE_AND_DICT: Final = 0x1 | 0x2
"""`METH_VARARGS | METH_KEYWORDS`, with which a C function has the signature of `PyObject_Call`."""


class _Definition(ctypes.Structure):
    """`PyMethodDef`."""

    _fields_: ClassVar[Any] = (
        ("name", ctypes.c_char_p), ("function", ctypes.c_void_p), ("flags", ctypes.c_int), ("doc", ctypes.c_char_p),
    )  # fmt: skip


class _Function(ctypes.Structure):
    """`PyCFunctionObject`, after the header that all objects have."""

    _fields_: ClassVar[Any] = (
        ("definition", ctypes.POINTER(_Definition)), ("owner", ctypes.c_void_p), ("module", ctypes.c_void_p),
        ("weak_references", ctypes.c_void_p), ("vectorcall", ctypes.c_void_p),
    )  # fmt: skip


class _Accessors(ctypes.Structure):
    """`PyGetSetDef`."""

    _fields_: ClassVar[Any] = (
        ("name", ctypes.c_char_p), ("get", ctypes.c_void_p), ("set", ctypes.c_void_p), ("doc", ctypes.c_char_p),
        ("closure", ctypes.py_object),
    )  # fmt: skip


class _Owner(ModuleType):
    """The `__self__` of a redirected function."""


_new_function: Final = ctypes.PYFUNCTYPE(ctypes.py_object, *[ctypes.c_void_p] * 3)(
    ("PyCFunction_NewEx", ctypes.pythonapi)
)
_new_descriptor: Final = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.py_object, ctypes.c_void_p)(
    ("PyDescr_NewGetSet", ctypes.pythonapi)
)
_drop_cached_lookups: Final = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyType_Modified", ctypes.pythonapi))
_keep_forever: Final = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("Py_IncRef", ctypes.pythonapi))


def redirect(builtin: Callable[..., Any], wrap: Callable[[Callable[..., Any]], Callable[..., Any]]) -> None:
    """Make every call of a built-in function run `wrap(original)` instead, for the rest of the process.

    The function keeps its name, its documentation and its pickle, but gets another hash.

    Raises:
        RuntimeError: this Python lays the function out in an unknown way. Nothing was changed.
    """
    assert type(builtin) is BuiltinFunctionType, f"{builtin!r} is not written in C"
    fields = _Function.from_address(_address_of(builtin) + object.__basicsize__)
    if BuiltinFunctionType.__basicsize__ != object.__basicsize__ + ctypes.sizeof(
        _Function
    ) or fields.owner != _address_of(builtin.__self__):
        raise RuntimeError(
            f"raftlog cannot redirect {builtin.__name__} on this Python: use a supported CPython"
        )
    old = fields.definition.contents
    original = _new_function(ctypes.addressof(old), fields.owner, fields.module)
    # The new C function is `PyObject_Call`, which calls the owner. A function of a module pickles by name.
    owner = type("Redirection", (_Owner,), {"__call__": staticmethod(wrap(original))})(
        builtin.__module__ or ""
    )
    call = ctypes.cast(ctypes.pythonapi.PyObject_Call, ctypes.c_void_p)
    definition = _Definition(old.name, call, _TAKES_TUPLE_AND_DICT, old.doc)
    _keep_forever(owner)
    _keep_forever(definition)
    pointer, address = ctypes.pointer(definition), _address_of(owner)
    # One statement without a call, so that no other thread runs between the three writes.
    fields.definition, fields.owner, fields.vectorcall = pointer, address, None


def is_redirected(builtin: Callable[..., Any]) -> bool:
    return isinstance(getattr(builtin, "__self__", None), _Owner)


def redirect_members(cls: type, wrap: Callable[[Callable[[Any], Any]], Callable[[Any], Any]]) -> None:
    """Make `vars(item)` and `item.__dict__` call `wrap(original)(item)`, for the instances of a class.

    Reading an attribute is not affected. Does nothing if the instances have no ordinary `__dict__`, or if a base class
    has been redirected.
    """
    members = next((vars(base) for base in cls.__mro__ if "__dict__" in vars(base)), {"__dict__": None})
    if type(original := members["__dict__"]) is not GetSetDescriptorType or _MEMBERS in members:
        return
    # A property as `__dict__` itself would hide all attributes from `inspect.getattr_static`, and from protocols.
    type.__setattr__(cls, _MEMBERS, property(wrap(original.__get__)))
    # A class rejects the assignment of `__dict__`, so this writes behind its mapping proxy.
    gc.get_referents(vars(cls))[0]["__dict__"] = _new_descriptor(cls, ctypes.addressof(_member_accessors))
    _drop_cached_lookups(cls)


_MEMBERS: Final = "__raftlog_members__"
_member_accessors: Final = _Accessors(
    b"__dict__",
    ctypes.cast(ctypes.pythonapi.PyObject_GenericGetAttr, ctypes.c_void_p),
    ctypes.cast(ctypes.pythonapi.PyObject_GenericSetDict, ctypes.c_void_p),
    None,
    _MEMBERS,
)
"""Python calls a getter with the instance and the closure, so this getter reads the attribute `_MEMBERS`."""
_keep_forever(_member_accessors)


def set_class(container: object, cls: type) -> None:
    """Give a built-in container a subclass without slots as its class, or its own class again before it is freed."""
    assert cls.__basicsize__ == type(container).__basicsize__, "the layout must stay"
    assert not cls.__dictoffset__, "the layout must stay"
    place = _address_of(container) + object.__basicsize__ - ctypes.sizeof(ctypes.c_void_p)
    ctypes.c_void_p.from_address(place).value = _address_of(cls)


def _address_of(value: object) -> int:
    """Return an object's address. `id` will not do, because a check of determinism may have replaced it."""
    return ctypes.c_size_t.from_buffer(ctypes.py_object(value)).value
