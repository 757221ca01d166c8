"""Finds the user's modules that a state machine may import, reads each file once, and derives the class's `Code`.

The search follows the import statements in the files, also inside functions, and ignores which modules the process
happens to have imported. While `pinned_imports` is active, imports get the text that was read here, so that editing a
file changes nothing in a running node.

A module is the user's because of where it is loaded from, whatever its name. It counts with what its loader has: the
source, or else the bytecode, or else the bytes of its file.
"""

import ast
import os
import re
import sys
import sysconfig
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from enum import StrEnum, auto
from functools import cached_property
from importlib import import_module
from importlib.abc import MetaPathFinder
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec, PathFinder, SourceFileLoader
from importlib.resources.abc import Traversable, TraversableResources
from importlib.util import decode_source, find_spec, resolve_name, spec_from_file_location
from itertools import accumulate
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any
from weakref import WeakKeyDictionary

import msgspec
import xxhash

from raftlog.core.deployment import Code
from raftlog.machine.code import bytecode
from raftlog.machine.code.file_hashes import READ_ERRORS, files_below, hash_of_file, resource_at
from raftlog.util.version import __version__
lazy from raftlog.past.former_code import former_code

BUNDLED = ("raftlog", "statemachines", "jepsen_like")
"""The packages that come with a release. They never count as the user's code, not even in a checkout."""
UNIDENTIFIED = "unidentified"
"""The `Code.id` of a user's class of which no module can be read."""
INSTALLED = tuple({sysconfig.get_path(name) for name in ("stdlib", "platstdlib", "purelib", "platlib")})
_INSTALLED_FOLDERS = {"site-packages", "dist-packages"}
_STANDARD_FOLDERS = (
    os.path.join(sysconfig.get_path("stdlib"), ""),
    os.path.join(sysconfig.get_path("platstdlib", vars={"platbase": sys.base_exec_prefix}), ""),
)
_DYNAMIC_IMPORT = re.compile(
    r"\b(import_module|__import__|ImportString|import_string|resolve_name|iter_modules|walk_packages)\b"
)
_DOTTED_NAME = re.compile(r"[^\W\d]\w*(\.[^\W\d]\w*)*")
_BLOCKS = "body", "orelse", "finalbody", "handlers", "cases"


class Form(StrEnum):
    """The kinds of text that a `Source` can hold. The values are stored."""

    FILE = auto()
    """The content of a `.py` file."""
    ZIPPED = auto()
    """The content of a `.py` file within a zip file."""
    BYTECODE = auto()
    EXTENSION = auto()
    """Only the hash of an extension module's file."""


class Source(msgspec.Struct, frozen=True, dict=True):
    """The text of one module, as it was when a process first read the file."""

    name: str
    file: str
    text: str
    is_package: bool
    form: Form = Form.FILE

    @property
    def is_text(self) -> bool:
        """Whether `text` is Python source."""
        return self.form in (Form.FILE, Form.ZIPPED)

    def compile(self) -> CodeType:
        """Return the module's code. Raises SyntaxError or ImportError."""
        if self.is_text:
            code = compile(self.text, self.file, "exec", dont_inherit=True)
        else:
            code = bytecode.decode_bytecode(self.text, self.file)
        return bytecode.with_ordered_sets(code)

    @cached_property
    def _outline(self) -> tuple[list[str], str]:
        """The names that the module may import, and its definitions without their constants."""
        package = self.name if self.is_package else self.name.rpartition(".")[0]
        if self.name == "__main__":
            package = getattr(sys.modules["__main__"], "__package__", None) or ""
        texts: Iterable[object]
        try:
            if self.is_text:
                tree = ast.parse(self.text)
                names = list(imported_names(tree.body, package))
                definitions = "\n".join(_definitions(tree.body, self.text.split("\n")))
                texts = (node.value for node in ast.walk(tree) if isinstance(node, ast.Constant))
            else:
                names = list(bytecode.imports_in(code := self.compile(), package))
                definitions, texts = bytecode.definitions_in(code), bytecode.words_in(code)
        except (
            SyntaxError,
            ValueError,
            RecursionError,
            ImportError,
        ):  # the import reports that, if it happens
            return [], self.text
        if self.imports_dynamically:
            names += [found[0] for text in texts if type(text) is str and (found := _DOTTED_NAME.match(text))]
        return names, definitions

    @property
    def imports(self) -> list[str]:
        """The names that may be modules which this module imports."""
        return self._outline[0]

    @property
    def definitions(self) -> str:
        """The text of the functions and classes, without the values that are assigned outside functions."""
        return self._outline[1]

    @cached_property
    def imports_dynamically(self) -> bool:
        text = self.text
        if self.form is Form.BYTECODE:
            with suppress(ImportError):
                text = " ".join(bytecode.words_in(self.compile()))
        return _DYNAMIC_IMPORT.search(text) is not None


class Sources:
    """The user's modules of one class, sorted by name. A ready-made class has none."""

    def __init__(self, machine: type, modules: Sequence[Source] | None = None) -> None:
        """Find the modules of a class, unless they are given."""
        spec = f"{machine.__module__}:{machine.__qualname__}"
        self.is_ready_made = machine.__module__.partition(".")[0] in BUNDLED and is_foreign(
            machine.__module__
        )
        self.modules: Sequence[Source] = ()
        self.code = Code(spec)
        if self.is_ready_made:
            return
        defining = [base.__module__ for base in machine.__mro__ if not is_foreign(base.__module__)]
        self.modules = find_sources(defining) if modules is None else modules
        self.code = identify(spec, self.modules, defining)
        if not self.modules:
            self.code = msgspec.structs.replace(self.code, id=UNIDENTIFIED)
        if (former := former_code(spec, self.modules, defining)) != self.code:
            self.code = msgspec.structs.replace(self.code, former=former)


def identify(spec: str, modules: Sequence[Source], defining: Iterable[str]) -> Code:
    """Return the identity of a class. `defining` names the modules that define the class and its bases."""
    whole = set(defining) - {"__main__"}  # a script also holds the settings of its node
    logic = ((each.name, each.text if each.name in whole else each.definitions) for each in modules)
    return Code(
        spec,
        digest_of((each.name, each.text) for each in modules).hexdigest(),
        digest_of([(spec, ""), *(pair for pair in logic if pair[1])]).intdigest(),
        tuple((each.name, xxhash.xxh32_intdigest(_encode(each.text))) for each in modules),
    )


_of_class = WeakKeyDictionary[type, Sources]()
_imported: dict[str, tuple[object, Source | None]] = {}
"""The loader and the text of each module that was imported in the ordinary way."""


def sources_of(machine: type) -> Sources:
    """Return the sources of a class. The result never changes for that class."""
    if (known := _of_class.get(machine)) is None:
        known = _of_class[machine] = Sources(machine)
    return known


def declare_sources(machine: type, modules: Sequence[Source]) -> None:
    """Note the stored modules from which a class was loaded. A search would find those of the present release."""
    _of_class[machine] = Sources(machine, modules)


def code_of(machine: type) -> Code:
    """Return the identity of a class's code."""
    return sources_of(machine).code


def declare_code(machine: type, code: Code) -> None:
    """Give a class an identity without sources. This is for the simulator's classes, which come with the release."""
    sources_of(machine).code = code


def serializer_of(machine: type) -> int:
    """Return a hash of the release if a ready-made base class serializes a part of the state, or else 0."""
    has_base = any(base.__module__.startswith("statemachines.") for base in machine.__mro__)
    return xxhash.xxh32_intdigest(__version__.encode()) if has_base else 0


def digest_of(texts: Iterable[tuple[str, str]]) -> xxhash.xxh3_64:
    """Hash modules that are given as pairs of name and source."""
    digest = xxhash.xxh3_64()
    for name, source in texts:
        digest.update(f"{name}\n{source}".encode(errors="surrogatepass"))
    return digest


def find_sources(roots: Sequence[str]) -> list[Source]:
    """Return the modules `roots`, and the user's modules that they may import, sorted by name. Imports nothing."""
    packages = {name.partition(".")[0] for name in roots}
    found: dict[str, Source] = {}
    specs: dict[str, ModuleSpec | None] = {}
    waiting, seen, listed = list(roots), set[str](), set[str]()
    while waiting:
        name = waiting.pop()
        top = name.partition(".")[0]
        if name in seen or is_foreign(name) or (name == "__main__" and name not in roots):
            continue
        seen.add(name)
        waiting += filter(None, [name.rpartition(".")[0]])
        if top not in packages and not _is_in_project(locate(top, specs)):
            continue
        source = _source_of(name, specs)
        if source is None or (
            source.form is Form.EXTENSION and name not in roots
        ):  # that counts as a library
            continue
        found[name] = source
        waiting += source.imports
        if source.imports_dynamically and top not in listed:
            listed.add(top)
            waiting += _modules_below(top, locate(top, specs))
    return [found[name] for name in sorted(found)]


def _source_of(name: str, specs: dict[str, ModuleSpec | None]) -> Source | None:
    """Return the text that a module was imported from, or will be. Only an unknown module's file is read."""
    if (module := sys.modules.get(name)) is None:
        source = _pinned.get(name) or _read(name, locate(name, specs))
        pin(filter(None, [source]))
        return source
    loader = getattr(module, "__dict__", {}).get("__loader__")  # a reload replaces it
    if isinstance(loader, _PinnedLoader):
        return loader.source
    if name not in _imported or _imported[name][0] is not loader:
        _imported[name] = loader, _read(name, locate(name, specs))
    return _imported[name][1]


def is_foreign(name: str) -> bool:
    """Return whether a module belongs to Python or to raftlog, and does not merely have such a name."""
    top = name.partition(".")[0]
    if not has_foreign_name(name):
        return False
    if top == "raftlog" or top in sys.builtin_module_names:
        return True
    if top not in BUNDLED:
        # The path hooks are enough, and other finders may import something, as that of setuptools for `distutils`.
        spec = locate(top, {}) if top in sys.modules or top in _pinned else PathFinder.find_spec(top)
        file = (spec and spec.origin) or "frozen"
        return (
            file in ("frozen", "built-in") or is_part_of_python(file) or _is_beside(file, top, ast.__file__)
        )
    # A user's package may extend its path with that of the bundled package, so each module counts separately.
    while name and not ((spec := locate(name, {})) and spec.origin):
        name = name.rpartition(".")[0]
    if not name or spec is None:
        return True
    folder = Path(str(spec.origin)).parents[name.count(".") + (spec.submodule_search_locations is not None)]
    return folder == Path(__file__).parents[3] or (folder / "raftlog" / "__init__.py").exists()


def has_foreign_name(name: str) -> bool:
    """Return whether a module is named like a module of Python or of raftlog."""
    top = name.partition(".")[0]
    return top in BUNDLED or (top in sys.stdlib_module_names and top != "__main__")


def _is_beside(file: str, top: str, module_file: str) -> bool:
    """Return whether a top-level module lies in the folder of another module, as in a frozen application."""
    return file.startswith(os.path.join(os.path.dirname(module_file), top))


def is_part_of_python(file: str) -> bool:
    """Return whether a file belongs to the standard library, whose folder may also hold the installed packages."""
    return file.startswith(_STANDARD_FOLDERS) and _INSTALLED_FOLDERS.isdisjoint(Path(file).parts)


def _is_in_project(spec: ModuleSpec | None) -> bool:
    """Return whether a top-level module or package lies outside the folders of installed packages."""
    places = [] if spec is None else [*(spec.submodule_search_locations or ()), *filter(None, [spec.origin])]
    return bool(places) and not (
        places[0].startswith(INSTALLED) or _INSTALLED_FOLDERS.intersection(Path(places[0]).parts)
    )


def locate(name: str, known: dict[str, ModuleSpec | None]) -> ModuleSpec | None:
    """Find a module without importing it or its packages."""
    if name not in known:
        known[name] = None
        parent = name.rpartition(".")[0]
        attributes = getattr(sys.modules.get(name), "__dict__", {})
        with suppress(ImportError, ValueError, KeyError, AttributeError):
            if file := attributes.get("__file__"):
                folders = attributes.get("__path__")
                known[name] = spec = ModuleSpec(name, attributes.get("__loader__"), origin=file)
                spec.submodule_search_locations = None if folders is None else list(folders)
            elif name in _pinned:
                known[name] = spec_for(_pinned[name], name)
            elif not parent or attributes.get("__spec__"):
                known[name] = find_spec(name)
            elif (outer := locate(parent, known)) and (folders := outer.submodule_search_locations):
                known[name] = _find_in(name, list(folders))
    return known[name]


def _find_in(name: str, folders: Sequence[str]) -> ModuleSpec | None:
    # Under its whole name, a package without `__init__.py` could be found only once its parent is imported.
    inner = [str(path) for folder in folders if (path := Path(folder, name.rpartition(".")[2])).is_dir()]
    spec = PathFinder.find_spec(name.rpartition(".")[2], folders)
    if spec is not None and spec.origin is None:
        spec.submodule_search_locations = inner
    return spec


def _read(name: str, spec: ModuleSpec | None) -> Source | None:
    """Return the best that a module's loader has: the source, the bytecode, or the hash of the file."""
    if spec is None or spec.origin is None:
        return None
    file, is_package = str(spec.origin), spec.submodule_search_locations is not None
    if file.endswith(".pyc") and not os.path.exists(file) and resource_at(file[:-1]).is_file():
        file = file[:-1]  # in a zip file, bytecode is preferred to the source beside it
    if file.endswith(".py"):
        with suppress(*READ_ERRORS, SyntaxError):
            text = decode_source((resource := resource_at(file)).read_bytes())
            text += "\n" * (text[-1:] not in ("", "\n"))  # as `inspect.getsource` does, which 0.4.0 hashed
            return Source(
                name, file, text, is_package, Form.FILE if isinstance(resource, Path) else Form.ZIPPED
            )
    if file.endswith(tuple(EXTENSION_SUFFIXES)):
        return Source(name, file, f"{hash_of_file(Path(file))}\n", is_package, Form.EXTENSION)
    loader: Any = spec.loader
    code = None
    with suppress(Exception):  # a loader may be the user's, and need not have this method
        code = loader.get_code(getattr(loader, "name", name))
    if not isinstance(code, CodeType):
        return None
    return Source(name, file, bytecode.encode_bytecode(code), is_package, Form.BYTECODE)


def _modules_below(package: str, spec: ModuleSpec | None) -> Iterator[str]:
    for folder in (spec and spec.submodule_search_locations) or ():
        if isinstance(resource := resource_at(folder), Path):
            files = [file.relative_to(folder) for file in resource.rglob("*.py*")]
        else:
            files = [Path(name) for name, _ in files_below(resource)]
        for file in files:
            parts = file.with_suffix("").parts
            if file.suffix in (".py", ".pyc") and not any("." in p or p in _INSTALLED_FOLDERS for p in parts):
                yield ".".join((package, *parts)).removesuffix(".__init__")


def imported_names(statements: Iterable[ast.AST], package: str) -> Iterator[str]:
    """Yield the absolute names that these statements and their nested blocks may import."""
    for statement in statements:
        match statement:
            case ast.Import(names=names):
                yield from (alias.name for alias in names)
            case ast.ImportFrom(module=module, names=names, level=level):
                with suppress(ImportError):
                    origin = resolve_name("." * level + (module or ""), package)
                    yield from (origin, *(f"{origin}.{alias.name}" for alias in names))
            case _:
                for block in _BLOCKS:
                    yield from imported_names(getattr(statement, block, ()), package)


def _definitions(
    statements: Iterable[ast.AST], lines: Sequence[str], *, in_class: bool = False
) -> Iterator[str]:
    for statement in statements:
        match statement:
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                first = min(node.lineno for node in (statement, *statement.decorator_list))
                yield from lines[first - 1 : statement.end_lineno]
            case ast.ClassDef():
                yield lines[statement.lineno - 1]
                yield from _definitions(statement.body, lines, in_class=True)
            case ast.AnnAssign() if in_class:
                yield f"{ast.unparse(statement.target)}: {ast.unparse(statement.annotation)}"
            case _:
                for block in _BLOCKS:
                    yield from _definitions(getattr(statement, block, ()), lines, in_class=in_class)


def _encode(text: str) -> bytes:
    return text.encode(errors="surrogatepass")


# -- serving imports from the texts that were read

_pinned: dict[str, Source] = {}
"""The modules that are not imported yet."""
_pinned_packages: set[str] = set()
"""The packages of all modules that have been pinned."""
_pin_count = 0


@contextmanager
def pinned_imports(*sources: Source) -> Iterator[None]:
    """Within the block, import `sources`, and all that `find_sources` reads, from their texts instead of the files."""
    global _pin_count  # noqa: PLW0603 - the import system belongs to the process
    _begin_pinning(sources)
    try:
        yield
    finally:
        _pin_count -= 1
        if not _pin_count:
            _pinned.clear()
            _pinned_packages.clear()
            with suppress(ValueError):
                sys.meta_path.remove(_finder)


def _begin_pinning(sources: Iterable[Source]) -> None:
    global _pin_count  # noqa: PLW0603
    if not _pin_count:
        sys.meta_path.insert(0, _finder)
        bytecode.order_sets_of_libraries()
    _pin_count += 1
    pin(sources)


def pin(sources: Iterable[Source]) -> None:
    """Add modules to the active `pinned_imports`."""
    for source in sources if _pin_count else ():
        if source.name not in sys.modules and source.form is not Form.EXTENSION:
            _pinned.setdefault(source.name, source)
            _pinned_packages.update(accumulate(source.name.split(".")[:-1], "{}.{}".format))


def pin_for_good(sources: Iterable[Source]) -> None:
    """Import these modules from their texts for the rest of the process."""
    _begin_pinning(sources)


def unpin(names: Iterable[str]) -> None:
    """Import these modules from their files again."""
    for name in names:
        _pinned.pop(name, None)


def pinned_sources(machine: type) -> tuple[Source, ...]:
    """Return the sources of a class if the process imports them from their texts, or else none."""
    return tuple(sources_of(machine).modules) if _pin_count else ()


def import_pinned(name: str) -> ModuleType:
    """Import a module. Within `pinned_imports`, the code that runs is exactly the text that identifies it."""
    before = set(_pinned)
    if _pin_count:
        find_sources([name])
    try:
        return import_module(name)
    except BaseException:
        for added in _pinned.keys() - before:  # the next attempt should see the corrected files
            del _pinned[added]
        raise


class _PinnedFinder(MetaPathFinder):
    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if (source := _pinned.get(name)) is not None:
            return spec_for(source, name)
        # The folder of a package without `__init__.py` may be gone as well.
        if name in _pinned_packages and any(pinned.startswith(f"{name}.") for pinned in list(_pinned)):
            return PathFinder.find_spec(name, path) or ModuleSpec(name, None, is_package=True)
        return None


def spec_for(source: Source, name: str) -> ModuleSpec | None:
    """Return a specification that loads `source` as the module `name`, whatever its file holds now."""
    folders = [str(Path(source.file).parent)] if source.is_package else None
    loader: Any = _PinnedLoader(name, source)
    return spec_from_file_location(name, source.file, loader=loader, submodule_search_locations=folders)


class _PinnedLoader(SourceFileLoader):
    """Compiles a known text. Cached bytecode is never used: it passes for current after a quick edit of equal size."""

    def __init__(self, name: str, source: Source) -> None:
        super().__init__(name, source.file)
        self.source = source
        self.pinned_text = source.text if source.is_text else ""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        _pinned.pop(self.source.name, None)  # a program that imports it again asks for the file

    def get_source(self, fullname: str) -> str | None:
        return self.source.text if self.source.is_text else None

    def get_code(self, fullname: str) -> CodeType:
        return self.source.compile()

    def get_data(self, path: str) -> bytes:
        return resource_at(path).read_bytes()

    def get_resource_reader(self, name: str | None = None) -> Any:
        if isinstance(folder := resource_at(os.path.dirname(self.source.file)), Path):
            return super().get_resource_reader(name)
        return _ZippedResources(folder)


class _ZippedResources(TraversableResources):
    def __init__(self, folder: Traversable) -> None:
        self._folder = folder

    def files(self) -> Traversable:
        return self._folder


_finder = _PinnedFinder()
