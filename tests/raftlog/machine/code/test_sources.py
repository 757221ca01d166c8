"""Which files make up a class's code, and that editing them changes nothing once they are read."""

import importlib
import sys
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from random import Random

import pytest

from raftlog.machine.code.sources import Source, code_of, import_pinned, pinned_imports, sources_of
from statemachines.counter import Counter
from statemachines.kv import KeyValue

MACHINE = """
from raftlog import Machine, command
from . import settings

class Till(Machine):
    @command
    def pay(self) -> int:
        from .lazy import FEE
        return FEE
"""
FILES = {
    "__init__.py": "",
    "machine.py": MACHINE,
    "settings.py": "HOST = 'a'\ndef rate():\n    return 1\n",
    "lazy.py": "FEE = 1\n",
    "unused.py": "",
}


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Return a function that writes the package with some files replaced, and imports its class afresh."""
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    (tmp_path / "tills").mkdir()

    def forget():
        for name in [name for name in sys.modules if name.partition(".")[0] == "tills"]:
            del sys.modules[name]

    def write_and_import(**replaced: str) -> type:
        for name, text in (FILES | {f"{name}.py": text for name, text in replaced.items()}).items():
            (tmp_path / "tills" / name).write_text(text)
        forget()
        importlib.invalidate_caches()
        machine = import_pinned("tills.machine").Till
        code_of(machine)
        return machine

    yield write_and_import
    forget()


def names(machine: type) -> list[str]:
    return [source.name for source in sources_of(machine).modules]


def test_imports_inside_functions_count_whether_or_not_they_have_run(load):
    machine = load()
    assert names(machine) == ["tills", "tills.lazy", "tills.machine", "tills.settings"]
    importlib.import_module("tills.unused")
    assert code_of(load()) == code_of(machine)


def test_a_dynamic_import_adds_the_whole_package(load):
    assert "tills.unused" in names(load(lazy="from importlib import import_module\nFEE = 1\n"))


@pytest.mark.parametrize(
    "edit, same_id, same_logic",
    [
        ({"unused": "X = 1\n"}, True, True),
        ({"settings": FILES["settings.py"].replace("'a'", "'b'")}, False, True),
        ({"settings": FILES["settings.py"].replace("return 1", "return 2")}, False, False),
        ({"machine": f"{MACHINE}\nLIMIT = 3\n"}, False, False),
    ],
    ids=["a file that is not imported", "a constant elsewhere", "a function elsewhere", "the class's module"],
)
def test_only_constants_outside_the_class_s_module_can_belong_to_a_host(load, edit, same_id, same_logic):
    before, after = code_of(load()), code_of(load(**edit))
    assert (before.id == after.id, before.logic == after.logic) == (same_id, same_logic)
    assert after.may_run(before) == same_id


@pytest.mark.parametrize("change", [lambda file: file.write_text("FEE = 2\n"), Path.unlink])
def test_a_later_import_gets_the_text_that_was_read(load, tmp_path, change):
    with pinned_imports():
        machine = load()
        change(tmp_path / "tills" / "lazy.py")
        assert machine().pay() == 1


def test_a_failed_import_sees_the_corrected_file(load):
    with pinned_imports():
        with pytest.raises(SyntaxError):
            load(settings="def broken(:\n")
        assert load()().pay() == 1


def test_ready_made_classes_are_one_code():
    assert not code_of(KeyValue).id
    assert code_of(KeyValue).may_run(code_of(Counter))


def test_the_order_of_a_set_literal_does_not_depend_on_the_strings_that_the_process_has_interned():
    def order(text):
        exec(Source("colors", "colors.py", text, False).compile(), names := {})  # noqa: S102
        return " ".join(names["colors"]())

    for number in range(100):
        words = [f"color_{number}_{shade}" for shade in range(6)]
        text = f"def colors():\n    return {{{', '.join(map(repr, words))}}}"
        first = order(text)
        words = [*map(sys.intern, words)]
        assert order(text) == first


def test_the_set_literals_of_a_library_have_one_order_with_and_without_bytecode(tmp_path):
    random = Random(1)
    numbers = [random.sample(range(500), 5) for _ in range(50)]
    literals = [*numbers, *([f"word_{number}" for number in each] for each in numbers)]
    loops = [f"[each for each in {{{str(members)[1:-1]}}}]" for members in literals]
    (file := tmp_path / "library.py").write_text(f"ORDERS = [{', '.join(loops)}]")
    with pinned_imports():
        first, second = (orders_in(file) for _ in range(2))
    assert (tmp_path / "__pycache__").exists()
    assert first == second


def orders_in(file):
    spec = spec_from_file_location("library", file)
    spec.loader.exec_module(module := module_from_spec(spec))
    return module.ORDERS
