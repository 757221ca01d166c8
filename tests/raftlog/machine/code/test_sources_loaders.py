"""A class has an identity wherever its code is loaded from, and its stored code runs without the original files."""

import importlib
import importlib.machinery
import importlib.util
import marshal
import shutil
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

import pytest

from raftlog import Machine, command
from raftlog.core.deployment import Code
from raftlog.deploy.old_code.source_store import CodeUnusable, SourceStore, load_stored_class
from raftlog.machine.code.dependencies import environment_of
from raftlog.machine.code.protection import why_unidentified
from raftlog.machine.code.sources import (
    UNIDENTIFIED,
    Form,
    code_of,
    import_pinned,
    pin,
    pinned_imports,
    sources_of,
)
from statemachines.kv import KeyValue
from tests.raftlog.machine.code.releases import install, running_in

MACHINE = """
from raftlog import Machine, command

class Shop(Machine):
    @command
    def fee(self) -> int:
        from FEES import fee
        return fee()
"""
NOTHING = "2d06800538d394c2"
"""The hash of no modules, which release 0.5.0 has logged."""
Files = dict[str, str | bytes]


def compiled(files: Files, home: Path) -> Files:
    header = importlib.util.MAGIC_NUMBER + bytes(12)
    return {
        f"{name}c": header + marshal.dumps(compile(text, home / name, "exec")) for name, text in files.items()
    }


def zipped(files: Files, home: Path) -> Files:
    return {f"app.zip/{name}": text for name, text in files.items()}


def plain(files: Files, home: Path) -> Files:
    return files


LAYOUTS = {
    "a standard name": ("mailbox", "fees", plain),
    "an import with a standard name": ("shop", "colorsys", plain),
    "a bundled name": ("statemachines", "fees", plain),
    "a bundled package's name": ("statemachines.shop", "statemachines.fees", plain),
    "a zip file": ("shop.machine", "shop.fees", zipped),
    "bytecode": ("shop.machine", "shop.fees", compiled),
    "bytecode in a zip file": ("shop", "fees", lambda files, home: zipped(compiled(files, home), home)),
}


@pytest.fixture(autouse=True)
def unimported(monkeypatch):
    """Begin like a process that has imported none of the names of `LAYOUTS`, and end the pins of stored classes."""
    for name in [name for name in sys.modules if name.startswith(("statemachines", "mailbox", "colorsys"))]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setattr("raftlog.deploy.old_code.source_store.pin_for_good", pin)


def release(home: Path, module: str, fees: str, pack: Callable[[Files, Path], Files], fee: int) -> Path:
    texts = {module: MACHINE.replace("FEES", fees), fees: f"def fee():\n    return {fee}\n"}
    if "." in module:
        texts[module.partition(".")[0] + ".__init__"] = ""
    return install(home, pack({name.replace(".", "/") + ".py": text for name, text in texts.items()}, home))


def test_bytecode_with_slices_is_identified_and_restored(tmp_path):
    text = (
        f"{MACHINE}class Key:\n    def __getitem__(self, key): return key\nKEYS = Key()[:2], Key()[1::3, 4]\n"
    )
    with running_in(install(tmp_path, compiled({"shop.py": text}, tmp_path))), pinned_imports():
        machine = import_pinned("shop").Shop
        assert not why_unidentified(machine)
        (source,) = sources_of(machine).modules
    exec(source.compile(), namespace := {"__name__": "shop"})  # noqa: S102
    assert namespace["KEYS"] == (slice(2), (slice(1, None, 3), 4))


@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_change_is_seen_and_the_stored_class_runs(tmp_path, layout):
    module, codes = LAYOUTS[layout][0], []
    for host, fee in ("a", 1), ("other-host", 1), ("b", 2):
        with running_in(release(tmp_path / host, *LAYOUTS[layout], fee)), pinned_imports():
            machine = import_pinned(module).Shop
            codes.append(code_of(machine))
            assert machine().fee() == fee
            assert not why_unidentified(machine)
            SourceStore(tmp_path, machine).store()
    assert codes[0] == codes[1]
    assert codes[0].logic != codes[2].logic
    shutil.rmtree(tmp_path / "other-host")
    shutil.rmtree(tmp_path / "a")
    with running_in(tmp_path / "b"), pinned_imports():
        stored = load_stored_class(tmp_path / "code" / codes[0].id)
        assert stored().fee() == 1
        assert code_of(stored) == codes[0]


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_former_identity_is_what_the_last_release_has_logged(tmp_path, layout):
    module = LAYOUTS[layout][0]
    with running_in(release(tmp_path / "a", *LAYOUTS[layout], 1)):
        code = code_of(importlib.import_module(module).Shop)
    if module.startswith("statemachines"):
        assert code.former == Code(f"{module}:Shop")
    elif layout == "an import with a standard name":
        assert code.former.modules == code.modules[1:]
    else:
        assert (code.former.id, code.former.modules) == (NOTHING, ())
    assert code.may_run(code.former)


def test_an_ordinary_class_keeps_its_identity(tmp_path):
    with running_in(release(tmp_path / "a", "shop.machine", "shop.fees", plain, 1)):
        code = code_of(importlib.import_module("shop.machine").Shop)
    assert (code.id, code.logic, code.former) == ("83078d9f20f054db", 0x1FE901E510966433, None)


@pytest.mark.parametrize("folder", ["site-packages", "app.zip"])
def test_a_deleted_environment_uses_the_data_of_its_successor(tmp_path, folder):
    reading = "from importlib import resources\nimport pkgutil\n"
    reading += "FEE = int(resources.files('shop').joinpath('fee').read_text())\n"
    reading += "FEE += int(pkgutil.get_data('shop', 'fee'))\n"
    files = {"__init__.py": "", "fee": "3", "machine.py": MACHINE.replace("FEES", ".fees")}
    for host, fee in ("old", "FEE"), ("new", "0"):
        files["fees.py"] = f"{reading}def fee():\n    return {fee}\n"
        install(tmp_path / host, {f"{folder}/shop/{name}": text for name, text in files.items()})
    with running_in(tmp_path / "old"), pinned_imports():
        machine = import_pinned("shop.machine").Shop
        assert machine().fee() == 6
        environment = environment_of(machine)
        (store := SourceStore(tmp_path, machine)).store()
    shutil.rmtree(tmp_path / "old")
    with running_in(tmp_path / "new"), pinned_imports():
        stored = load_stored_class(tmp_path / "code" / store.name)
        assert stored().fee() == 6
        assert environment_of(stored) == environment
    assert environment.keys() == {"the file shop/fee"}


def module_of(name: str, text: str, **attributes: object) -> ModuleType:
    """Return a module whose code no file holds."""
    sys.modules[name] = module = ModuleType(name)
    vars(module).update(attributes)
    exec(compile(text, "shop.pyx" if attributes else "<string>", "exec"), vars(module))  # noqa: S102
    return module


def test_a_frozen_module_counts_with_the_code_of_its_loader(tmp_path):
    class Frozen:
        def get_code(self, name):
            return compile(MACHINE, name, "exec")

    with running_in(install(tmp_path / "a", {"other": ""})):
        machine = module_of("shop", MACHINE, __file__=str(tmp_path / "shop.pyc"), __loader__=Frozen()).Shop
        assert [source.form for source in sources_of(machine).modules] == [Form.BYTECODE]


def test_a_compiled_module_counts_with_its_bytes(tmp_path):
    file, stores = tmp_path / "a" / f"shop{importlib.machinery.EXTENSION_SUFFIXES[0]}", []
    for content in "12":
        with running_in(install(file.parent, {file.name: content})):
            stores.append(
                SourceStore(
                    tmp_path, module_of("shop", MACHINE, __file__=str(file), __loader__=object()).Shop
                )
            )
            stores[-1].store()
    assert stores[0].name != stores[1].name
    with pytest.raises(CodeUnusable, match="the compiled module shop has been replaced"):
        load_stored_class(tmp_path / "code" / stores[0].name)


@pytest.mark.parametrize("namespace", [{}, {"__name__": "nowhere"}])
def test_a_class_without_a_module_has_no_identity(namespace):
    exec(MACHINE, namespace)  # noqa: S102
    assert "the code of Shop cannot be read" in why_unidentified(namespace["Shop"])
    assert (code_of(namespace["Shop"]).id, code_of(namespace["Shop"]).former.id) == (UNIDENTIFIED, NOTHING)


def test_a_class_that_is_compiled_into_a_readable_module_is_not_covered():
    exec(MACHINE, namespace := {"__name__": __name__})  # noqa: S102
    assert why_unidentified(namespace["Shop"]) == "Shop.fee was compiled at run time"


def test_a_class_that_is_made_by_a_call_is_not_ready_made():
    def fee(self) -> int:
        return 1

    assert code_of(type("Shop", (Machine,), {"fee": command(fee)})).id


def test_a_ready_made_class_needs_no_identity():
    assert not why_unidentified(KeyValue)
