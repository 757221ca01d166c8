"""Redirects functions that CPython implements in C, so that references which already exist follow.

Replacing a module's attribute would miss `from heapq import heappush`, and every stored reference. So this module
changes the function object itself. The methods of a built-in class, and the `__dict__` of a class's instances, can be
redirected too. This is the only place that writes into CPython's objects, and its tests run on every supported Python.

The alternatives do not fit the sandbox: libraries such as time-machine affect all threads, and an audit hook cannot be
removed, and would slow the whole process. A node verifies the redirections at its start.
"""

import ctypes
import gc
from collections.abc import Callable
from functools import partial, update_wrapper
from types import (
    BuiltinFunctionType,
    ClassMethodDescriptorType,
    FunctionType,
    GetSetDescriptorType,
    MethodDescriptorType,
    ModuleType,
    WrapperDescriptorType,
)
from typing import Any, ClassVar, Final, TypeAlias

Wrap: TypeAlias = Callable[[Callable[..., Any]], Callable[..., Any]]
"""Gets the original function, and returns its replacement."""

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


class _Type(ctypes.Structure):
    """`PyTypeObject`, after the header that all objects have."""

    _fields_: ClassVar[Any] = (
        ("_first", ctypes.c_void_p * 19), ("flags", ctypes.c_ulong), ("_second", ctypes.c_void_p * 11),
        ("members", ctypes.c_void_p), ("_third", ctypes.c_void_p * 5), ("new", ctypes.c_void_p),
        ("_fourth", ctypes.c_void_p * 10), ("vectorcall", ctypes.c_void_p),
    )  # fmt: skip


class _Owner:
    """The `__self__` of a redirected function, which stands in for the original's."""

    _original: ClassVar[Any]

    def __getattr__(self, name: str) -> Any:
        return getattr(self._original.__self__, name)

    def __reduce__(self) -> tuple[Any, ...]:
        # Unpickle as the original owner: `max([x])` returns `x`, and needs no import of raftlog.
        return max, ([self._original.__self__],)


_IMMUTABLE: Final = 1 << 8
"""`Py_TPFLAGS_IMMUTABLETYPE`."""
_PLAIN_METHODS: Final = (FunctionType, MethodDescriptorType, WrapperDescriptorType, ClassMethodDescriptorType)
"""The types of members that accept their instance or class as the first argument."""
_MAX_FROZEN_BY_PYTHON: Final = 1000
_switches: Final[list[tuple[Callable[[], None], Callable[[], None]]]] = []
"""For each redirection of a built-in function or class method, the functions that turn it on and off."""


_new_function: Final = ctypes.PYFUNCTYPE(ctypes.py_object, *[ctypes.c_void_p] * 3)(
    ("PyCFunction_NewEx", ctypes.pythonapi)
)
_new_descriptor: Final = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.py_object, ctypes.c_void_p)(
    ("PyDescr_NewGetSet", ctypes.pythonapi)
)
_drop_cached_lookups: Final = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyType_Modified", ctypes.pythonapi))
_keep_forever: Final = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("Py_IncRef", ctypes.pythonapi))


def redirect(function: Callable[..., Any], wrap: Wrap) -> None:
    """Make every call of a function run `wrap(original)` instead, for the rest of the process.

    The function keeps its name, its documentation and its pickle. A built-in function gets another hash.

    Raises:
        RuntimeError: this Python lays the function out in an unknown way. Nothing was changed.
    """
    if type(function) is FunctionType:
        _replace_code(function, wrap)
        return
    assert type(function) is BuiltinFunctionType, f"{function!r} is not a function"
    fields, bound = _Function.from_address(_address_of(function) + object.__basicsize__), function.__self__
    size = object.__basicsize__ + ctypes.sizeof(_Function)
    if BuiltinFunctionType.__basicsize__ != size or fields.owner != _address_of(bound):
        raise _unsupported(function.__name__)
    old = fields.definition.contents
    original = _new_function(ctypes.addressof(old), fields.owner, fields.module)
    # The new C function is `PyObject_Call`, which calls the owner. The owner's class decides the name and the pickle.
    members = {"__call__": staticmethod(wrap(original)), "_original": original}
    if isinstance(bound, ModuleType):
        owner = type("module", (_Owner, ModuleType), members)(bound.__name__)
    else:
        owner = type(function.__qualname__.partition(".")[0], (_Owner,), members)()
    call = ctypes.cast(ctypes.pythonapi.PyObject_Call, ctypes.c_void_p)
    definition = _Definition(old.name, call, _TAKES_TUPLE_AND_DICT, old.doc)
    _keep_forever((function, owner, definition))

    def point_to(pointer: Any, address: int, vectorcall: int | None) -> None:
        # One statement without a call, so that no other thread runs between the three writes.
        fields.definition, fields.owner, fields.vectorcall = pointer, address, vectorcall

    turn_off = partial(point_to, ctypes.pointer(old), fields.owner, fields.vectorcall)
    turn_on = partial(point_to, ctypes.pointer(definition), _address_of(owner), None)
    turn_on()
    _switches.append((turn_on, turn_off))


def _replace_code(function: FunctionType, wrap: Wrap) -> None:
    def forward(*args: Any, _redirected: Any, **kwargs: Any) -> Any:
        return _redirected(*args, **kwargs)

    assert not function.__closure__, "a code object must have as many free variables as its function"
    assert not function.__kwdefaults__, "the keyword defaults hold the redirection"
    original = FunctionType(function.__code__, function.__globals__, function.__name__, function.__defaults__)
    vars(function)["__wrapped__"] = original  # keeps the signature
    function.__kwdefaults__ = {"_redirected": wrap(original)}
    function.__code__ = forward.__code__.replace(co_name=function.__name__, co_qualname=function.__qualname__)


def is_redirected(builtin: Callable[..., Any]) -> bool:
    return isinstance(getattr(builtin, "__self__", None), _Owner)


def override(cls: type, name: str, wrap: Wrap) -> Callable[..., Any]:
    """Replace a method of any class by `wrap(original)`, and return that. Methods that are already bound stay.

    Both functions get the instance as their first argument, or the class for a class method and for `__new__`.

    Raises:
        RuntimeError: this Python lays the class out in an unknown way. Nothing was changed.
    """
    fields, original = _Type.from_address(_address_of(cls) + object.__basicsize__), vars(cls)[name]
    members = _address_of(gc.get_referents(vars(cls))[0])
    if fields.flags != cls.__flags__ or fields.members not in (None, members):
        raise _unsupported(f"{cls.__name__}.{name}")
    if name == "__new__":  # the original would call the replacement
        in_c = ctypes.PYFUNCTYPE(*[ctypes.py_object] * 4)(fields.new)

        def original(subclass: type, /, *args: Any, **kwargs: Any) -> Any:
            if not issubclass(subclass, cls):  # the C function would corrupt memory
                raise TypeError(
                    f"{cls.__name__}.__new__: {subclass.__name__} is not a subtype of {cls.__name__}"
                )
            return in_c(subclass, args, kwargs)

    elif type(original) not in _PLAIN_METHODS:
        original = _as_function(original)

    def assign(member: Any) -> None:
        # A built-in class has its members elsewhere, and an assignment would miss them.
        is_immutable, before = fields.flags & _IMMUTABLE, fields.members
        fields.flags, fields.members = fields.flags & ~_IMMUTABLE, members
        try:
            type.__setattr__(cls, name, member)
        finally:
            fields.flags, fields.members = fields.flags | is_immutable, before
        if vars(cls)[name] is not member:
            raise _unsupported(f"{cls.__name__}.{name}")

    _keep_forever(vars(cls)[name])  # specialized bytecode may refer to it
    replacement = wrap(original)
    if type(original) is ClassMethodDescriptorType:
        _switches.append((partial(assign, classmethod(replacement)), partial(assign, original)))
        _switches[-1][0]()
    else:
        assign(staticmethod(replacement) if name == "__new__" else replacement)
    if name in ("__new__", "__init__"):
        fields.vectorcall = None  # a shortcut around both
    return replacement


def _as_function(member: Any) -> Callable[..., Any]:
    """Return a function that binds a class's member to its first argument, as an attribute lookup does, and calls it.

    A library's wrapper, such as one from wrapt, learns its instance only from the binding.
    """
    bind = getattr(type(member), "__get__", lambda member, instance, cls: member)

    def call(instance: object, /, *args: Any, **kwargs: Any) -> Any:
        return bind(member, instance, type(instance))(*args, **kwargs)

    return update_wrapper(call, member, updated=())


def with_originals(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a function that patches built-in functions in its own way, so that it finds and patches the originals."""

    def call() -> Any:
        for _, turn_off in _switches:
            turn_off()
        try:
            return function()
        finally:
            for turn_on, _ in _switches:
                turn_on()

    return call


def find_referrers(*targets: object) -> list[Any]:
    """Return what `gc.get_referrers` does, but also search the objects that `gc.freeze` has hidden."""
    if gc.get_freeze_count() < _MAX_FROZEN_BY_PYTHON:
        return gc.get_referrers(*targets)
    gc.unfreeze()
    try:
        return gc.get_referrers(*targets)
    finally:
        gc.freeze()


def _unsupported(name: str) -> RuntimeError:
    return RuntimeError(f"raftlog cannot redirect {name} on this Python: use a supported CPython")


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
