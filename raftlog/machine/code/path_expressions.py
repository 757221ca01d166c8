"""Computes the paths that expressions in the user's modules may stand for, without running any code.

The evaluation follows names, attributes, parameters and return values, and knows the usual functions of `pathlib`,
`os.path` and `importlib.resources`. It ignores the order of statements: a name stands for all that is assigned to it.
"""

import ast
import os
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice, product
from typing import NamedTuple, TypeAlias

from raftlog.machine.code.sources import Source, locate

ANY = "\x01"
"""Stands for the part of a path that is unknown."""
_MAX_VALUES = 64
_MAX_DEPTH = 32
_MAX_STEPS = 1000
"""Limits the work for one expression."""
_MAX_NAMESAKES = 8
"""A call passes its arguments to all functions of its name, up to this many. More would take quadratic time."""
_MAX_LENGTH = 1024
_JOINING = {"Path", "PurePath", "PosixPath", "str", "fspath", "abspath", "realpath", "normpath", "as_file"}
_LEAVES = {ast.Name, ast.Load, ast.Store, ast.arg}
"""Half of all nodes, which say nothing by themselves."""

_Function: TypeAlias = ast.FunctionDef | ast.AsyncFunctionDef


class Place(NamedTuple):
    """A path, or a string that may become part of a path."""

    path: str
    root: str = ""
    """The folder on `sys.path` from which the path was derived; empty if the path is relative or written out."""


class Scope(NamedTuple):
    """Where an expression occurs."""

    source: Source
    functions: tuple[_Function, ...] = ()
    """The enclosing functions, innermost first."""


_UNKNOWN = [Place(ANY)]
_Owner: TypeAlias = _Function | str | None
"""What a name belongs to: a function, a module, or None for the attributes of all objects and modules."""
_Known: TypeAlias = dict[tuple[_Owner, str], list[Place]]


class PathExpressions:
    """The expressions of some modules."""

    def __init__(self, sources: Sequence[Source]) -> None:
        self.nodes: list[tuple[ast.AST, Scope]] = []
        """The calls, the operations, the dicts, and the strings with a period."""
        self._assigned = defaultdict[tuple[_Owner, str], list[tuple[ast.expr, Scope]]](list)
        self._functions = defaultdict[str, list[Scope]](list)
        self._known: _Known = {}
        self._steps_left = 0
        for source in (each for each in sources if each.is_text):
            with suppress(SyntaxError, ValueError, RecursionError):
                self._collect(ast.parse(source.text), Scope(source))
        for node, scope in self.nodes:
            if (
                isinstance(node, ast.Call)
                and len(called := self._functions.get(name_of(node.func), ())) <= _MAX_NAMESAKES
            ):
                for inner in called:
                    for parameter, argument in _arguments(node, inner.functions[0]).items():
                        self._assigned[inner.functions[0], parameter].append((argument, scope))

    def places(self, node: ast.expr, scope: Scope) -> list[Place]:
        """Return the paths that an expression may stand for."""
        self._steps_left = _MAX_STEPS
        return self._evaluate(node, scope, self._known, 0)

    def package_files(self, package: ast.expr | None, names: Sequence[ast.expr], scope: Scope) -> list[Place]:
        """Return the paths of a resource, given as for `importlib.resources.read_text`."""
        self._steps_left = _MAX_STEPS
        parts = [self._package_folders(package, scope, self._known, 0)]
        return _combine(os.path.join, parts + [self.places(name, scope) for name in names])

    def _collect(self, node: ast.AST, scope: Scope, in_class: str = "") -> None:
        match node:
            case ast.Constant(value=text):
                self.nodes += [(node, scope)] if isinstance(text, str) and "." in text else []
                return
            case ast.Attribute():
                pass
            case ast.Call() | ast.BinOp() | ast.Dict():
                self.nodes.append((node, scope))
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                positional = [*node.args.posonlyargs, *node.args.args]
                for parameter, default in (
                    *zip(reversed(positional), reversed(node.args.defaults), strict=False),
                    *zip(node.args.kwonlyargs, node.args.kw_defaults, strict=True),
                ):
                    self._assigned[node, parameter.arg] += [(default, scope)] if default else []
                for parameter in positional:
                    self._assigned.setdefault((node, parameter.arg), [])
                scope = Scope(scope.source, (node, *scope.functions))
                self._functions[in_class if node.name == "__init__" else node.name].append(scope)
            case ast.Return(value=ast.expr() as value) if scope.functions:
                self._assigned[scope.functions[0], "return"].append((value, scope))
            case ast.Assign(targets=targets, value=value):
                for target in targets:
                    self._assign(target, value, scope)
            case (
                ast.AnnAssign(target=target, value=ast.expr() as value)
                | ast.NamedExpr(target=target, value=value)
                | ast.For(target=target, iter=value)
                | ast.comprehension(target=target, iter=value)
                | ast.withitem(optional_vars=ast.expr() as target, context_expr=value)
            ):
                self._assign(target, value, scope)
            case ast.alias(name=name, asname=str(alias)):
                self._assigned[scope.source.name, alias].append((ast.Attribute(ast.Name(""), name), scope))
            case _:
                pass
        class_name = node.name if isinstance(node, ast.ClassDef) else ""
        for child in ast.iter_child_nodes(node):
            if type(child) not in _LEAVES:
                self._collect(child, scope, class_name)

    def _assign(self, target: ast.expr, value: ast.expr, scope: Scope) -> None:
        owners: list[_Owner] = []
        if isinstance(target, ast.Attribute):
            owners = [None]
        elif isinstance(target, ast.Name):
            owners = [scope.functions[0]] if scope.functions else [scope.source.name, None]
        for owner in owners:
            self._assigned[owner, name_of(target)].append((value, scope))

    def _evaluate(self, node: ast.expr, scope: Scope, known: _Known, depth: int) -> list[Place]:
        def values(*nodes: ast.expr) -> list[Place]:
            return _limit(
                [place for each in nodes for place in self._evaluate(each, scope, known, depth + 1)]
            )

        self._steps_left -= 1
        if depth > _MAX_DEPTH or self._steps_left < 0:
            return _UNKNOWN
        match node:
            case ast.Constant(value=str(text)) if len(text) < _MAX_LENGTH and text.isprintable():
                return [Place(text)]
            case ast.Name(id="__file__"):
                return [Place(os.path.abspath(scope.source.file), root_of(scope.source))]
            case ast.Name(id=name):
                owners = (*scope.functions, scope.source.name)
                owner = next((each for each in owners if (each, name) in self._assigned), None)
                return self._look_up(owner, name, known, depth)
            case ast.Attribute(value=value, attr="parent"):
                return _combine(_parent, [values(value)])
            case ast.Attribute(attr=name):
                return self._look_up(None, name, known, depth)
            case ast.Subscript(ast.Attribute(value, "parents"), ast.Constant(int(count))) if (
                count < _MAX_DEPTH
            ):
                return _combine(lambda path: os.path.normpath(path + "/.." * (count + 1)), [values(value)])
            case ast.Subscript(value=value) | ast.FormattedValue(value=value) | ast.NamedExpr(value=value):
                return values(value)
            case ast.BinOp(left, ast.Div(), right):
                return _combine(os.path.join, [values(left), values(right)])
            case ast.BinOp(left, ast.Add(), right):
                return _combine(_concatenate, [values(left), values(right)])
            case ast.JoinedStr(values=parts):
                return _combine(_concatenate, [values(part) for part in parts])
            case (
                ast.Tuple(elts=items)
                | ast.List(elts=items)
                | ast.BoolOp(values=items)
                | ast.Dict(values=items)
            ):
                return values(*items)
            case ast.IfExp(body=first, orelse=second):
                return values(first, second)
            case ast.Call():
                return self._call(node, scope, known, depth, values)
            case _:
                return _UNKNOWN

    def _call(
        self, call: ast.Call, scope: Scope, known: _Known, depth: int, values: Callable[..., list[Place]]
    ) -> list[Place]:
        name, arguments = name_of(call.func), call.args
        receiver = [call.func.value] if isinstance(call.func, ast.Attribute) else []
        match name, arguments:
            case "files", _:
                return self._package_folders(arguments[0] if arguments else None, scope, known, depth)
            case (("cwd" | "getcwd" | "Path"), []):
                return [Place(".")]
            case _, [_, *_] if name in _JOINING or name == "join":
                return _combine(os.path.join, [values(each) for each in arguments])
            case (("joinpath" | "resolve" | "absolute" | "as_posix"), _) if receiver:
                return _combine(os.path.join, [values(each) for each in (*receiver, *arguments)])
            case "dirname", [path]:
                return _combine(_parent, [values(path)])
            case "with_name", [new]:
                return _combine(lambda path, new: f"{_parent(path)}/{new}", [values(*receiver), values(new)])
            case "with_suffix", [new]:
                return _combine(
                    lambda path, new: os.path.splitext(path)[0] + new, [values(*receiver), values(new)]
                )
            case (("glob" | "rglob"), [pattern]):
                folders = [] if not receiver or name_of(receiver[0]) == "glob" else [values(*receiver)]
                return _combine(
                    lambda *parts: os.path.join(*parts).replace("*", ANY), [*folders, values(pattern)]
                )
            case "iterdir", []:
                return _combine(os.path.join, [values(*receiver), _UNKNOWN])
            case (("sorted" | "list"), [value]) | (("get" | "getenv"), [_, value]):
                return values(value)
            case _ if len(self._functions.get(name, ())) == 1:
                # The user's function gets only this call's arguments, because it may build both inputs and outputs.
                function = self._functions[name][0].functions[0]
                given: _Known = {
                    (function, key): values(each) for key, each in _arguments(call, function).items()
                }
                return self._look_up(function, "return", given, depth + _MAX_DEPTH // 4)
            case _:
                return _UNKNOWN

    def _look_up(self, owner: _Owner, name: str, known: _Known, depth: int) -> list[Place]:
        if (owner, name) not in known:
            known[owner, name] = _UNKNOWN  # ends a cycle
            assigned = self._assigned.get((owner, name), ())[:_MAX_VALUES]
            known[owner, name] = _limit(
                [
                    place
                    for value, scope in assigned
                    for place in self._evaluate(value, scope, known, depth + 1)
                ]
            )
        return known[owner, name]

    def _package_folders(
        self, package: ast.expr | None, scope: Scope, known: _Known, depth: int
    ) -> list[Place]:
        """Return the folder of a package that is given by its name or as a module; by default the caller's."""
        source = scope.source
        own = source.name if source.is_package else source.name.rpartition(".")[0]
        if package is None or name_of(package) in ("__package__", "__name__", "parent"):
            return [Place(os.path.dirname(os.path.abspath(source.file)), root_of(source))]
        if isinstance(package, ast.JoinedStr | ast.BinOp):  # as in f"{__package__}.data"
            names = [
                place.path.replace(ANY, own) for place in self._evaluate(package, scope, known, depth + 1)
            ]
        else:
            names = [place.path for place in self._evaluate(package, scope, known, depth + 1)]
            names += [name for name in source.imports if f".{name}".endswith(f".{ast.unparse(package)}")]
        return _limit([place for name in names if ANY not in name for place in _folders_of(name)])


def root_of(source: Source) -> str:
    """Return the folder on `sys.path` that holds a module or its top-level package."""
    levels = source.name.count(".") + source.is_package + 1
    return os.path.normpath(os.path.abspath(source.file) + "/.." * levels)


def name_of(node: ast.expr) -> str:
    """Return the last name in `a.b.c`, or "" for another kind of expression."""
    return node.id if isinstance(node, ast.Name) else node.attr if isinstance(node, ast.Attribute) else ""


def _folders_of(package: str) -> Iterator[Place]:
    if (spec := locate(package, {})) is None:
        return
    folders = spec.submodule_search_locations
    levels = package.count(".") + (folders is not None)
    for folder in map(os.path.abspath, folders or [os.path.dirname(spec.origin or "")]):
        yield Place(folder, os.path.normpath(folder + "/.." * levels))


def _arguments(call: ast.Call, function: _Function) -> Mapping[str, ast.expr]:
    """Return the arguments of a call by the names of a function's parameters."""
    names = [each.arg for each in (*function.args.posonlyargs, *function.args.args)]
    positional = zip((name for name in names if name not in ("self", "cls")), call.args, strict=False)
    return {**dict(positional), **{each.arg: each.value for each in call.keywords if each.arg}}


def _combine(operation: Callable[..., str], parts: Sequence[list[Place]]) -> list[Place]:
    """Apply an operation on paths to each combination of values."""
    places = []
    for combination in islice(product(*parts), _MAX_VALUES):
        path = operation(*(place.path for place in combination))
        root = next((place.root for place in combination if place.root), "")
        places.append(Place(path, root) if len(path) < _MAX_LENGTH else Place(ANY))
    return _limit(places)


def _limit(places: list[Place]) -> list[Place]:
    return list(dict.fromkeys(places))[:_MAX_VALUES] or _UNKNOWN


def _concatenate(*parts: str) -> str:
    return "".join(parts)


def _parent(path: str) -> str:
    return ANY if path == ANY else os.path.dirname(path) or "."
