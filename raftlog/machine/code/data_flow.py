"""Finds what the code of a class reads and changes: attributes of the instance, objects of classes, and globals.

The analysis reads the source of each function, looks names up in the live modules and classes, and follows calls into
the user's other functions. It runs none of the user's code. Since a finding can stop a node, the analysis reports
only what it is sure of. It does not see:

- code without source, such as bytecode or the text of an `exec`;
- the methods of objects whose class it does not know, which are the arguments of a command and the values of the state;
- what a library does to an object, apart from the functions in `_MUTATING_FUNCTIONS`;
- a variable that is an alias on only some paths through a function.
"""

import ast
import builtins
import copy
import linecache
import re
import sys
import threading
from collections import defaultdict, deque
from collections.abc import (
    Hashable,
    Iterable,
    Iterator,
    Mapping,
    MutableMapping,
    MutableSequence,
    MutableSet,
    Sequence,
)
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from functools import cached_property, lru_cache
from importlib.util import resolve_name
from inspect import getattr_static
from itertools import islice, pairwise
from types import (
    BuiltinFunctionType,
    CodeType,
    FunctionType,
    MappingProxyType,
    MemberDescriptorType,
    ModuleType,
    SimpleNamespace,
)
from typing import Any, Final, NamedTuple, TypeAlias

from raftlog.machine.code.sources import BUNDLED, INSTALLED
from raftlog.machine.method import Method
from raftlog.machine.state_machine import StateMachine

_CONTAINERS: Final = (MutableMapping, MutableSequence, MutableSet)
_SCALARS: Final = (str, bytes, int, float, type(None))
_MUTATING_METHODS: Final = frozenset((
    "__delitem__", "__setitem__", "add", "append", "appendleft", "clear", "difference_update", "discard", "extend",
    "extendleft", "insert", "intersection_update", "move_to_end", "pop", "popitem", "popleft", "remove", "reverse",
    "rotate", "setdefault", "sort", "subtract", "symmetric_difference_update", "update",
))  # fmt: skip
_MUTATING_FUNCTIONS: Final = frozenset((
    "heapify", "heappop", "heappush", "heappushpop", "heapreplace", "insort_left", "insort_right", "next", "shuffle",
))  # fmt: skip
"""The functions of the standard library that change their first argument."""
_MAX_SAMPLES: Final = 100
_MAX_WRAPPERS: Final = 20
_UNKNOWN: Final = object()
"""Stands for an object that does not exist yet, such as an item of an empty dict."""

_Definition: TypeAlias = ast.FunctionDef | ast.Lambda


class Owner(Enum):
    """What holds an object."""

    INSTANCE = auto()
    CLASS = auto()
    """The state machine class, or one of its bases."""
    MODULE = auto()


@dataclass(frozen=True)
class Place:
    """An object that an expression denotes, and the path by which the code has reached the object."""

    owner: Owner
    name: str = ""
    """The attribute or global at which the path begins. Empty for the instance, its classes and modules themselves."""
    path: tuple[Hashable, ...] = ()
    """The identities of the variables and objects on the path. An item shares the path of its container."""
    value: Any = field(default=_UNKNOWN, compare=False)
    is_via_instance: bool = False
    """Whether the path begins with `self`, where an attribute of the instance would hide that of the class."""
    is_item: bool = False
    """Whether the path leads through some item of a container."""
    is_copy: bool = False
    """Whether the object is a shallow copy of the dict in the place. `value` then has the items that both share."""

    def overlaps(self, other: Place) -> bool:
        """Return whether one of the places is the other, or a part of the other."""
        return self._contains(other) or other._contains(self)

    def _contains(self, other: Place) -> bool:
        # Code that calls a function or a class does not read its attributes.
        is_code = _is(self.value, (type, FunctionType))
        return bool(self.path) and self.path[-1] in (other.path[-1:] if is_code else other.path)

    @property
    def binding(self) -> Place:
        """The variable or attribute that holds the object, and that an assignment changes."""
        return replace(
            self, path=self.path[:-1] if self.path[-1:] == (id(self.value),) else self.path, value=_UNKNOWN
        )


class Change(NamedTuple):
    """A line that assigns to a place, or changes the object in the place."""

    place: Place
    file: str
    line: int
    sets_attribute: bool
    """Whether the line has the form `self.name = ...`."""
    is_augmented: bool = False
    """Whether the line has the form `... += ...`, and so builds on a value that other code has set."""


class DataFlow:
    """Collects the reads and changes of some of a class's methods, and of all the user's code that those call."""

    def __init__(self, machine: type, attributes: Mapping[str, object]) -> None:
        """Begin without any method. `attributes` are those of an instance; a value of None is not examined."""
        self.machine = machine
        self.changes: list[Change] = []
        self.reads: set[Place] = set()
        """The places whose values the code uses, except to update the same place or after overwriting it."""
        self.statement_reads = self.reads
        """The reads of the statement that is being analyzed, which may turn out not to count."""
        self.functions: set[FunctionType] = set()
        """The functions that were reached."""
        self.exposes_instance = False
        """Whether the code hands `self` to unknown code or uses `__dict__`, and so may read any attribute."""
        self._attributes = attributes
        self._packages = {
            base.__module__.partition(".")[0] for base in machine.__mro__ if StateMachine in base.__mro__
        }
        self._results: dict[Hashable, Place | None] = {}
        self._running: set[FunctionType] = set()

    def add_method(self, member: object) -> None:
        """Analyze a member of the class, as if it were called on an instance."""
        if self.users_functions(member):
            with suppress(RecursionError):  # the findings so far remain true
                self.read(self.call(member, [Place(Owner.INSTANCE)], {}))

    def is_users(self, module: object) -> bool:
        """Return whether the module of this name is the user's own, and not a part of raftlog or of a library."""
        package = str(module).partition(".")[0]
        if package in BUNDLED or (package in sys.stdlib_module_names and package != "__main__"):
            return False
        file = getattr_static(sys.modules.get(str(module)), "__file__", None)
        return package in self._packages or (isinstance(file, str) and not file.startswith(INSTALLED))

    def users_functions(self, member: object) -> list[FunctionType]:
        """Return the user's functions in a method or another callable, from the outermost decorator inwards."""
        return [each for each in _functions_in(member) if self.is_users(each.__globals__.get("__name__"))]

    # -- the steps that `_Function` takes

    def read(self, place: Place | None) -> None:
        if place is not None and place.path:
            self.statement_reads.add(place)
        elif place is not None and place.owner is Owner.INSTANCE:
            self.exposes_instance = True

    def call(
        self, callee: object, arguments: Sequence[Place | None], keywords: Mapping[str, Place | None]
    ) -> Place | None:
        """Analyze a call, and return the place that the call always returns, if there is one."""
        results = [self._enter(each, arguments, keywords) for each in self.users_functions(callee)]
        if len(results) == 1:
            return results[0]
        # A decorator may return anything, and a library may read all of its arguments.
        for place in results or (*arguments, *keywords.values()):
            self.read(place)
        return None

    def _enter(
        self, function: FunctionType, arguments: Sequence[Place | None], keywords: Mapping[str, Place | None]
    ) -> Place | None:
        given = (*arguments, *keywords.values())
        key = function, tuple(keywords), given, tuple(each and id(each.value) for each in given)
        if key not in self._results:
            if function in self._running or (definition := _definition_of(function)) is None:
                for place in given:
                    self.read(place)
                return None
            self.functions.add(function)
            self._running.add(function)
            callers_reads, self.statement_reads = self.statement_reads, self.reads
            try:
                self._results[key] = _Function(self, function).run(definition, arguments, keywords)
            finally:
                self.statement_reads = callers_reads
                self._running.remove(function)
        return self._results[key]

    def variable(self, namespace: Mapping[str, object], name: str) -> Place:
        """Return the place of a global."""
        return self._holding(
            Place(Owner.MODULE, name, ((id(namespace), name),)), namespace.get(name, _UNKNOWN)
        )

    def attribute(self, holder: Place, name: str) -> Place:
        """Return the place of an attribute. The value of a method or property is the member of the class."""
        value = holder.value
        if _is_instance(holder):
            if name == "__class__":
                return Place(Owner.CLASS, value=self.machine)
            if name in self._attributes or _defining_class(self.machine, name) is None:
                own = self._attributes.get(name)
                return self._holding(Place(Owner.INSTANCE, name, (name,)), _UNKNOWN if own is None else own)
            member = self.attribute(Place(Owner.CLASS, value=self.machine), name)
            return replace(member, is_via_instance=True) if member.path else member
        if _is(value, ModuleType):
            return self.variable(vars(value), name)
        if value is _UNKNOWN:
            return holder
        found = getattr_static(value, name, _UNKNOWN)
        if _is(found, MemberDescriptorType) and not _is(value, type):
            try:
                found = found.__get__(value)
            except AttributeError:
                found = _UNKNOWN
        identity = id(_defining_class(value, name) or value) if _is(value, type) else id(value)
        path = (*holder.path, (identity, name))
        return self._holding(replace(holder, name=holder.name or name, path=path), found)

    def item(self, container: Place | None, key: ast.expr | None = None) -> Place | None:
        """Return the place of a container's item. Without a constant key, one item stands for all."""
        if container is None or not container.path or _is(container.value, _SCALARS):
            return None
        value = container.value
        items: Iterable[object] = ()
        if container.is_copy:
            if not (isinstance(key, ast.Constant) and key.value in value):
                return None
            return replace(container, is_item=True, is_copy=False, value=value[key.value])
        if _is(value, dict):
            is_present = isinstance(key, ast.Constant) and dict.__contains__(value, key.value)
            items = [dict.get(value, key.value)] if is_present else dict.values(value)  # type: ignore[union-attr]
            if _is(value, defaultdict) and value.default_factory in (list, set, dict, deque, int, float):
                items = items or [value.default_factory()]
        elif type(value) in (list, tuple, deque):
            items = value
        elif type(value) is MappingProxyType:
            items = value.values()
        elif value is not _UNKNOWN and not _is(value, _CONTAINERS):
            self.read(container)
            return None  # `__getitem__` may return a new object
        samples = list(islice(items, _MAX_SAMPLES)) or [_UNKNOWN]
        return replace(
            container,
            is_item=True,
            value=next((each for each in samples if _is(each, _CONTAINERS)), samples[0]),
        )

    def _holding(self, place: Place, value: object) -> Place:
        if _is(value, type) and value in self.machine.__mro__:
            return Place(Owner.CLASS, value=value)
        if _is(value, ModuleType):
            return Place(Owner.MODULE, value=value)
        # Another module may have imported the same object under a name of its own.
        has_identity = value is not _UNKNOWN and not _is(value, (*_SCALARS, tuple, frozenset, Enum))
        return replace(place, path=(*place.path, id(value)) if has_identity else place.path, value=value)


class _Function:
    """One pass over the statements of a function, with given places as its arguments."""

    def __init__(self, flow: DataFlow, function: FunctionType) -> None:
        self._flow = flow
        self._function = function
        self._variables: dict[str, Place | None] = dict.fromkeys(_local_names(function.__code__))
        """The place that each local variable certainly denotes at the current statement."""
        self._stored: dict[str, Place] = {}
        """The objects of modules and classes that the latest statements have assigned, by the text of the target."""
        self._globals: set[str] = set()
        self._returned: list[Place | None] = []
        self._changed: dict[ast.expr, Place] = {}
        self._class: object = None
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
            self._variables[name] = None
            with suppress(ValueError):  # the cell is empty
                if name == "__class__":
                    self._class = cell.cell_contents
                if _is(value := cell.cell_contents, type) and value in flow.machine.__mro__:
                    self._variables[name] = Place(Owner.CLASS, value=value)
                elif _is(value, (FunctionType, ModuleType)):
                    self._variables[name] = Place(Owner.MODULE, value=value)

    def run(
        self, definition: _Definition, arguments: Sequence[Place | None], keywords: Mapping[str, Place | None]
    ) -> Place | None:
        """Analyze the body, and return the place that the function always returns, if there is one."""
        positional = [each.arg for each in (*definition.args.posonlyargs, *definition.args.args)]
        named = {*positional, *(each.arg for each in definition.args.kwonlyargs)}
        self._variables.update(zip(positional, arguments, strict=False))
        self._variables.update((name, place) for name, place in keywords.items() if name in named)
        for place in (*arguments[len(positional) :], *(keywords[name] for name in keywords.keys() - named)):
            self._flow.read(place)
        if isinstance(definition, ast.Lambda):
            return self._place(definition.body)
        self._block(definition.body)
        return self._common(self._returned)

    # -- statements

    def _block(self, statements: Iterable[ast.stmt]) -> None:
        flow = self._flow
        overwritten = set[Hashable]()
        for statement in statements:
            outer_reads, flow.statement_reads = flow.statement_reads, set()
            self._statement(statement)
            reads, flow.statement_reads = flow.statement_reads, outer_reads
            # The reads in `if key not in COUNTS: COUNTS[key] = 0` affect nothing except `COUNTS`.
            updated = self._updated_by(statement)
            own_reads = set(filter(updated.overlaps, reads)) if updated else set()
            outer_reads.update(each for each in reads - own_reads if overwritten.isdisjoint(each.path))
            # After `BUFFER.clear()`, nothing of an earlier call can be read, except through an alias.
            if updated and not own_reads and _overwrites(statement) and not updated.is_item:
                for alias in self._variables.values():
                    if alias and updated.path[-1] in alias.path and alias.value is not updated.value:
                        flow.read(alias)
                overwritten.add(updated.path[-1])

    def _updated_by(self, statement: ast.stmt) -> Place | None:
        """Return the place that an analyzed statement changes, if the statement does nothing else."""
        match statement:
            case (
                ast.Assign(targets=[node])
                | ast.AugAssign(target=node)
                | ast.Delete(targets=[node])
                | ast.Expr(value=node)
            ):
                return self._changed.get(node)
            case ast.If(body=body, orelse=orelse):
                first, *others = map(self._updated_by, (*body, *orelse))
                return first if all(each == first for each in others) else None
            case _:
                return None

    def _statement(self, statement: ast.stmt) -> None:
        match statement:
            case ast.Expr(value=ast.Call() as call):
                self._call(call, is_used=False)
            case ast.Assign(targets=targets, value=value):
                place = self._place(value)
                for target in targets:
                    self._assign(target, place)
            case ast.AnnAssign(target=target, value=value):
                if value is not None:
                    self._assign(target, self._place(value))
            case ast.AugAssign(target=ast.Name(id=name) as target, value=value) if name not in self._globals:
                self._use(value)
                if (place := self._variables.get(name)) is not None and _is(place.value, _CONTAINERS):
                    self._change(place, target)
                else:
                    self._flow.read(place)
                    self._assign(target, None)
            case ast.AugAssign(target=target, value=value):
                self._use(value)
                self._assign(target, None)
                if target in self._changed:
                    self._flow.changes[-1] = self._flow.changes[-1]._replace(is_augmented=True)
            case ast.Delete(targets=targets):
                for target in targets:
                    self._assign(target, None)
            case ast.Return(value=value):
                self._returned.append(None if value is None else self._place(value))
            case ast.Global(names=names):
                self._globals.update(names)
            case ast.Import() | ast.ImportFrom():
                self._import(statement)
            case ast.If(test=test, body=body, orelse=orelse):
                self._use(test)
                self._branches(body, orelse)
            case ast.For(target=target, iter=items, body=body, orelse=orelse):
                self._iterate(target, items)
                self._branches(body, [])
                self._branches(orelse, [])
            case ast.While(test=test, body=body, orelse=orelse):
                self._use(test)
                self._branches(body, [])
                self._branches(orelse, [])
            case ast.Try() | ast.TryStar():
                self._branches(
                    [*statement.body, *statement.orelse], *(each.body for each in statement.handlers)
                )
                self._block(statement.finalbody)
            case ast.With(items=items, body=body):
                for item in items:
                    self._use(item.context_expr)
                    if item.optional_vars is not None:
                        self._assign(item.optional_vars, None)
                self._block(body)
            case ast.Match(subject=subject, cases=cases):
                self._use(subject)
                for case in cases:
                    self._use(case.guard)
                    for pattern in ast.walk(case.pattern):
                        if captured := getattr(pattern, "name", None) or getattr(pattern, "rest", None):
                            self._variables[captured] = None
                self._branches(*(case.body for case in cases), [])
            case ast.FunctionDef(args=parameters, body=body):
                with self._scope(parameters):
                    self._block(body)
            case ast.AsyncFunctionDef() | ast.ClassDef():
                pass
            case _:
                self._use_children(statement)

    def _branches(self, *branches: Sequence[ast.stmt]) -> None:
        """Analyze alternatives, and keep the aliases on which all that reach the next statement agree."""
        before, outcomes = self._variables, []
        stored = kept = self._stored
        for branch in branches:
            self._variables, self._stored = dict(before), dict(stored)
            self._block(branch)
            kept = {text: place for text, place in kept.items() if self._stored.get(text) is place}
            if not (branch and isinstance(branch[-1], ast.Return | ast.Raise)):
                outcomes.append(self._variables)
        self._stored = kept
        outcomes = outcomes or [before]  # a `finally` block follows even then
        self._variables = {name: self._common([each.get(name) for each in outcomes]) for name in before}

    def _common(self, places: Sequence[Place | None]) -> Place | None:
        """Return the place that all alternatives denote. If they differ, any of them may be read later."""
        first = places[0] if places else None
        if all(each == first and (each and id(each.value)) == (first and id(first.value)) for each in places):
            return first
        for place in places:
            self._flow.read(place)
        return None

    @contextmanager
    def _scope(self, parameters: ast.arguments | None = None) -> Iterator[None]:
        """Analyze a nested function or a comprehension where it is defined."""
        outer = self._variables, self._globals, self._returned
        names = [each.arg for each in ast.walk(parameters) if isinstance(each, ast.arg)] if parameters else []
        self._variables = self._variables | dict.fromkeys(names)
        self._globals, self._returned = set(self._globals), []
        yield
        for place in self._returned:
            self._flow.read(place)
        self._variables, self._globals, self._returned = outer

    def _import(self, statement: ast.Import | ast.ImportFrom) -> None:
        """Bind the names of an import within a function, if the process already has the module."""
        for alias in statement.names:
            if isinstance(statement, ast.Import):
                name = alias.name if alias.asname else alias.name.partition(".")[0]
                module = sys.modules.get(name)
                self._variables[alias.asname or name] = Place(Owner.MODULE, value=module) if module else None
                continue
            with suppress(ImportError):
                relative = "." * statement.level + (statement.module or "")
                module = sys.modules.get(
                    resolve_name(relative, self._function.__globals__.get("__package__"))
                )
                place = self._member(Place(Owner.MODULE, value=module), alias.name) if module else None
                self._variables[alias.asname or alias.name] = place

    def _iterate(self, target: ast.expr, items: ast.expr) -> None:
        """Bind the target of a loop to an item of the container."""
        match target, items:
            case _, ast.Call(func=ast.Attribute(value=mapping, attr="values"), args=[]):
                container = self._place(mapping)
            case ast.Tuple(elts=[key, value]), ast.Call(
                func=ast.Attribute(value=mapping, attr="items"), args=[]
            ):
                self._assign(key, None)
                target, container = value, self._place(mapping)
            case _:
                container = self._place(items)
                if container is not None and not _is(container.value, (list, tuple, deque)):
                    self._flow.read(container)
                    container = None
        self._flow.read(container)
        self._assign(target, self._flow.item(container))

    def _assign(self, target: ast.expr, value: Place | None) -> None:
        if self._stored:
            text = ast.unparse(target)
            self._stored = {
                each: place
                for each, place in self._stored.items()
                if not re.search(rf"\b{re.escape(text)}", each)
            }
        if isinstance(target, ast.Name) and target.id not in self._globals:
            self._variables[target.id] = value
            return
        self._flow.read(value)
        match target:
            case ast.Name(id=name):
                variable = self._flow.variable(self._function.__globals__, name)
                self._change(variable.binding, target)
            case ast.Attribute(value=holder, attr=name):
                self._set_attribute(self._place(holder), self._mangled(name), target)
            case ast.Subscript(value=container, slice=key):
                self._use(key)
                self._change(self._place(container), target, key=key)
            case ast.Tuple(elts=targets) | ast.List(elts=targets):
                for each in targets:
                    self._assign(each, None)
            case ast.Starred(value=inner):
                self._assign(inner, None)
            case _:
                pass
        if (
            value is not None
            and value.path
            and value.owner is not Owner.INSTANCE
            and not value.is_via_instance
        ):
            self._stored[ast.unparse(target)] = value

    def _set_attribute(self, holder: Place | None, name: str, node: ast.expr) -> None:
        flow = self._flow
        if holder is None:
            return
        is_instance, value = _is_instance(holder), holder.value
        member = getattr_static(flow.machine if is_instance else type(value), name, None)
        if _is(member, property):
            flow.call(member.fset, [holder, None], {})
        elif is_instance:
            is_managed = hasattr(type(member), "__set__") and not _is(member, MemberDescriptorType)
            if not (is_managed or _is(member, cached_property)):
                self._change(Place(Owner.INSTANCE, name, (name,)), node, sets_attribute=True)
        elif value is _UNKNOWN or self._holds_users_data(value):
            self._change(flow.attribute(holder, name).binding, node)

    def _holds_users_data(self, value: Any) -> bool:
        """Return whether an object's attributes are data, and not the settings of a library's object."""
        if _is(value, ModuleType):
            return self._flow.is_users(vars(value).get("__name__"))
        if _is(value, (type, FunctionType)):
            return self._flow.is_users(value.__module__)
        return _is(value, SimpleNamespace) or self._flow.is_users(type(value).__module__)

    def _change(
        self,
        place: Place | None,
        node: ast.expr,
        *,
        sets_attribute: bool = False,
        key: ast.expr | None = None,
    ) -> None:
        if place is not None and place.is_copy:
            _forget_items(place, [key])
        elif place is not None and place.path:
            self._changed[node] = place
            self._flow.changes.append(
                Change(place, self._function.__code__.co_filename, node.lineno, sets_attribute)
            )

    # -- expressions

    def _use(self, node: ast.expr | None) -> None:
        """Analyze an expression whose value matters."""
        if node is not None:
            self._pass_on(self._place(node))

    def _pass_on(self, place: Place | None) -> None:
        """Give a value to unknown code, which may call it, as `sorted` calls its key."""
        self._flow.read(place)
        if place is not None and _is(place.value, FunctionType):
            self._flow.read(self._flow.call(place.value, [Place(Owner.INSTANCE)] * place.is_via_instance, {}))

    def _use_children(self, node: ast.AST) -> None:
        for child in ast.iter_child_nodes(node):
            if isinstance(child, ast.expr):
                self._use(child)

    def _place(self, node: ast.expr) -> Place | None:
        """Analyze an expression, and return the place that it denotes. Only a use of that place counts as a read."""
        match node:
            case ast.Attribute() | ast.Subscript() if self._stored and ast.unparse(node) in self._stored:
                return self._stored[ast.unparse(node)]
            case ast.Dict(keys=[None, *keys], values=[first, *values]):
                for each in (*keys, *values):
                    self._use(each)
                return self._copy_of(self._place(first), keys)
            case ast.Name(id=name) if name in self._variables and name not in self._globals:
                return self._variables[name]
            case ast.Name(id=name) if name in self._function.__globals__ or name in self._globals:
                return _unless_per_thread(self._flow.variable(self._function.__globals__, name))
            case ast.Name(id=name):
                return Place(Owner.MODULE, value=getattr(builtins, name, _UNKNOWN))
            case ast.Attribute(value=holder, attr=name):
                return self._member(self._place(holder), self._mangled(name))
            case ast.Subscript(value=container, slice=key) if not isinstance(key, ast.Slice):
                self._use(key)
                return self._flow.item(self._place(container), key)
            case ast.Call():
                return self._call(node, is_used=True)
            case ast.Compare(
                left=ast.Name(id=name) as left, ops=[ast.Is() | ast.IsNot()], comparators=[right]
            ) if name not in self._variables:
                # `SPY is None` reads the variable, but not the content of its object.
                if (place := self._place(left)) is not None and place.path:
                    self._flow.read(replace(place, path=(*place.binding.path, ast.Is)))
                self._use(right)
            case ast.NamedExpr(target=target, value=value):
                self._assign(target, place := self._place(value))
                return place
            case ast.Lambda(args=parameters, body=body):
                with self._scope(parameters):
                    self._use(body)
            case ast.ListComp() | ast.SetComp() | ast.DictComp() | ast.GeneratorExp():
                with self._scope():
                    for loop in node.generators:
                        self._iterate(loop.target, loop.iter)
                        for condition in loop.ifs:
                            self._use(condition)
                    self._use_children(node)
            case _:
                self._use_children(node)
        return None

    def _copy_of(self, place: Place | None, replaced: Sequence[ast.expr | None]) -> Place | None:
        """Return the place of a shallow copy in which some keys get new values, if the original is a known dict."""
        self._flow.read(place)
        if place is None or not place.path or type(place.value) is not dict or place.owner is Owner.INSTANCE:
            return None
        _forget_items(copied := replace(place, value=dict(place.value), is_copy=True), replaced)
        return copied

    def _member(self, holder: Place | None, name: str) -> Place | None:
        """Return the place that `holder.name` denotes."""
        flow = self._flow
        if holder is None:
            return None
        if name == "__dict__":
            flow.read(holder)
            return None
        place = flow.attribute(holder, name)
        if _is(holder.value, ModuleType) and not self._holds_users_data(holder.value):
            return Place(Owner.MODULE, value=place.value)  # only a function such as `heappush` matters
        if _is(place.value, property):
            return flow.call(place.value, [holder], {})
        if _is(place.value, cached_property):
            flow.read(flow.call(place.value, [holder], {}))
            return None
        if place.value is _UNKNOWN and holder.value is not _UNKNOWN and not _is_instance(holder):
            if _defining_class(type(holder.value), "__getattr__") is not None:
                flow.read(holder)
                return None
        elif _is(holder.value, _CONTAINERS) and callable(place.value):
            flow.read(holder)  # as in `max(SCORES, key=SCORES.get)`
        return _unless_per_thread(place)

    def _call(self, node: ast.Call, *, is_used: bool) -> Place | None:
        flow = self._flow
        # The positions of the arguments after a `*` are unknown.
        known = next((n for n, each in enumerate(node.args) if isinstance(each, ast.Starred)), len(node.args))
        arguments = [self._place(each) for each in node.args[:known]]
        keywords = {each.arg: self._place(each.value) for each in node.keywords if each.arg}
        for rest in (*node.args[known:], *(each.value for each in node.keywords if not each.arg)):
            self._use(rest)
        callee, bound = self._callee(node.func)
        first = arguments[0] if arguments else None

        # The user's own code
        if _is(callee, type):
            for name in ("__init__", "__post_init__"):
                if flow.users_functions(initializer := getattr_static(callee, name, None)):
                    flow.call(initializer, [None], {})
        elif flow.users_functions(callee):
            self._stored = {}
            for place in (*arguments, *keywords.values()):
                if place is not None and _is(place.value, FunctionType):
                    self._pass_on(place)
            return flow.call(callee, [*bound, *arguments], keywords)

        # Built-in functions that reach attributes
        if callee is type and first is not None and _is_instance(first):
            return Place(Owner.CLASS, value=flow.machine)
        match node.args:
            case [_, ast.Constant(value=str(name)), _] if callee is setattr:
                flow.read(arguments[-1])
                self._set_attribute(first, name, node)
                return None
            case [_, ast.Constant(value=str(name))] if callee is getattr:
                return self._member(first, name)
            case _:
                pass

        # Shallow copies
        if (callee is dict or callee is copy.copy or callee is dict.copy) and len([*bound, *arguments]) == 1:
            for place in keywords.values():
                self._pass_on(place)
            replaced = [ast.Constant(each.arg) if each.arg else None for each in node.keywords]
            return self._copy_of([*bound, *arguments][0], replaced)

        # Functions and methods of containers
        changed = result = None
        is_function = _is(callee, (FunctionType, BuiltinFunctionType)) and not bound
        is_shuffle = (
            isinstance(node.func, ast.Attribute) and node.func.attr == "shuffle"
        )  # `context.random.shuffle`
        if (is_function and callee.__name__ in _MUTATING_FUNCTIONS) or (
            is_shuffle and first is not None and _is(first.value, list)
        ):
            changed, arguments = first, arguments[1:]
        elif isinstance(node.func, ast.Attribute) and bound and (receiver := bound[0]) and receiver.path:
            is_container = receiver.value is _UNKNOWN or _is(receiver.value, _CONTAINERS)
            if is_container and node.func.attr in _MUTATING_METHODS:
                changed = receiver
            if is_container and node.func.attr in ("get", "setdefault") and node.args:
                result = flow.item(receiver, node.args[0])
            if changed is None and result is None:
                flow.read(receiver)
        self._change(changed, node)
        if is_used and result is None:
            flow.read(changed)
        for place in (*arguments, *keywords.values()):
            self._pass_on(place)
        return result

    def _callee(self, node: ast.expr) -> tuple[Any, list[Place | None]]:
        """Return the object that a call runs, and the receiver that Python passes before the arguments."""
        flow = self._flow
        if not isinstance(node, ast.Attribute):
            flow.read(place := self._place(node))
            if place is None:
                return _UNKNOWN, []
            if flow.users_functions(method := getattr_static(type(place.value), "__call__", None)):
                return method, [place]
            return place.value, [Place(Owner.INSTANCE)] * (place.is_via_instance and _is_method(place.value))
        name = self._mangled(node.attr)
        match node.value:
            case ast.Call(func=ast.Name(id="super")):
                holder = self._variables.get(next(iter(self._function.__code__.co_varnames), ""))
                if holder is None:
                    return _UNKNOWN, []
                kind = flow.machine if _is_instance(holder) else holder.value
                bases = (kind if _is(kind, type) else type(kind)).__mro__
                later = bases[bases.index(self._class) + 1 :] if self._class in bases else ()
                member = next((vars(base)[name] for base in later if name in vars(base)), _UNKNOWN)
            case _:
                if (holder := self._place(node.value)) is None:
                    return _UNKNOWN, []
                member = flow.attribute(holder, name).value
        if _is(member, staticmethod) or _is(holder.value, ModuleType):
            return member, []
        if _is(member, classmethod):
            if _is_instance(holder):
                return member, [Place(Owner.CLASS, value=flow.machine)]
            return member, [holder if _is(holder.value, type) else None]
        kind = flow.machine if _is_instance(holder) else type(holder.value)
        is_bound = holder.value is _UNKNOWN or (
            _is_method(member) and _defining_class(kind, name) is not None
        )
        return member, [holder] if is_bound and (holder.path or _is_method(member)) else []

    def _mangled(self, name: str) -> str:
        if not name.startswith("__") or name.endswith("__"):
            return name
        scopes = pairwise(self._function.__code__.co_qualname.split("."))
        classes = [outer for outer, inner in scopes if "<locals>" not in (outer, inner)]
        return f"_{classes[-1].lstrip('_')}{name}" if classes else name


def _is(value: object, kinds: type | tuple[type, ...]) -> bool:
    """Like `isinstance`, which would make a lazy proxy load its target."""
    return issubclass(type(value), kinds)


def _forget_items(copied: Place, keys: Iterable[ast.expr | None]) -> None:
    """Note that a shallow copy has new values under some keys. A key that is no constant may be any key."""
    for key in keys:
        if isinstance(key, ast.Constant):
            copied.value.pop(key.value, None)
        else:
            copied.value.clear()


def _is_instance(place: Place) -> bool:
    """Return whether a place is the state machine itself."""
    return place.owner is Owner.INSTANCE and not place.path


def _is_method(member: object) -> bool:
    return hasattr(type(member), "__get__") and not _is(member, (staticmethod, classmethod))


def _unless_per_thread(place: Place) -> Place | None:
    """Drop a `threading.local`, whose attributes are scratch space and no state."""
    return None if _is(place.value, threading.local) else place


def _defining_class(cls: type, name: str) -> type | None:
    return next((base for base in cls.__mro__ if name in vars(base)), None)


def _overwrites(statement: ast.stmt) -> bool:
    """Return whether a statement has the form `a.b = ...` or `a.b.clear()`."""
    match statement:
        case (
            ast.Assign(targets=[node])
            | ast.Expr(value=ast.Call(func=ast.Attribute(value=node, attr="clear")))
        ):
            return not isinstance(node, ast.Subscript)
        case _:
            return False


def _local_names(code: CodeType) -> Iterator[str]:
    yield from (*code.co_varnames, *code.co_cellvars)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _local_names(constant)


def _functions_in(member: Any) -> Iterator[FunctionType]:
    for _ in range(_MAX_WRAPPERS):
        if _is(member, FunctionType):
            yield member
        if _is(member, Method):
            member = member.function
        elif _is(member, property):
            member = member.fget
        elif _is(member, cached_property):
            member = member.func
        elif _is(member, (staticmethod, classmethod)):
            member = member.__func__
        elif (member := getattr_static(member, "__wrapped__", None)) is None:
            return


def _definition_of(function: FunctionType) -> _Definition | None:
    code, namespace = function.__code__, function.__globals__
    # A node runs the text that it has imported, whatever the file holds now.
    text = getattr(namespace.get("__loader__"), "pinned_text", "")
    if not text or code.co_filename != namespace.get("__file__"):
        linecache.checkcache(code.co_filename)
        text = "".join(linecache.getlines(code.co_filename, namespace))
    return _definitions_in(text).get((code.co_name, code.co_firstlineno))


@lru_cache(maxsize=32)
def _definitions_in(text: str) -> dict[tuple[str, int], _Definition | None]:
    """Return the functions of a module by name and first line.

    Lambdas that share a line cannot be told apart. Coroutines are left out: a command cannot await, so a coroutine is
    a handler or belongs to a client.
    """
    definitions: dict[tuple[str, int], _Definition | None] = {}
    with suppress(SyntaxError, ValueError):
        for node in ast.walk(ast.parse(text)):
            if isinstance(node, ast.FunctionDef):
                first_line = node.decorator_list[0].lineno if node.decorator_list else node.lineno
                definitions[node.name, first_line] = node
            elif isinstance(node, ast.Lambda):
                key = "<lambda>", node.lineno
                definitions[key] = None if key in definitions else node
    return definitions
