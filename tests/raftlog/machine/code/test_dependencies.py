"""Which libraries and data files belong to a class's release."""

import compileall
import importlib
import sys
import tomllib
from collections.abc import Mapping
from importlib.util import spec_from_file_location
from itertools import count
from pathlib import Path

import pytest
from packaging.requirements import Requirement

import raftlog
from raftlog.core.deployment import DETAIL_PREFIXES
from raftlog.machine.code.dependencies import environment_of
from raftlog.machine.code.installed import REQUIRED_BY_RAFTLOG
from statemachines.kv import KeyValue
from tests.raftlog.machine.code.releases import MACHINE, install, running_in

PRELUDE = """import json, os, sqlite3, logging, pkgutil
from importlib import resources
from pathlib import Path
HERE = Path(__file__).resolve().parent
"""


@pytest.fixture
def environment(tmp_path):
    """Return a function that installs a release on a new host. The `code` is in a function that never runs.

    The function omits the details, which `test_installed.py` covers.
    """
    hosts = count()

    def of(
        code: str, files: Mapping[str, str | bytes], *, module: str = "shop/machine.py"
    ) -> Mapping[str, str]:
        text = (
            PRELUDE + MACHINE + "def unused(name):\n" + "".join(f"    {line}\n" for line in code.split("\n"))
        )
        package = {module.replace("machine", "__init__"): ""} if "machine" in module else {}
        with running_in(install(tmp_path / f"host{next(hosts)}", {module: text, **package, **files})):
            found = environment_of(importlib.import_module("shop.machine" if package else "shop").Shop)
        return {name: value for name, value in found.items() if not name.startswith(DETAIL_PREFIXES)}

    return of


def distribution(name: str, files: Mapping[str, str], *headers: str, version: str = "1.0") -> dict[str, str]:
    info = f"{name}-{version}.dist-info"
    listed = {**files, f"{info}/METADATA": "\n".join([f"Name: {name}", f"Version: {version}", *headers, ""])}
    listed[f"{info}/RECORD"] = "".join(f"{path},,\n" for path in (*listed, f"{info}/RECORD"))
    return {f"site-packages/{path}": text for path, text in listed.items()}


def test_a_ready_made_class_has_no_environment():
    assert environment_of(KeyValue) == {}


def test_the_excluded_libraries_are_those_of_the_project():
    project = tomllib.loads((Path(raftlog.__file__).parents[1] / "pyproject.toml").read_text())["project"]
    assert sorted(REQUIRED_BY_RAFTLOG) == sorted(Requirement(each).name for each in project["dependencies"])


def test_python_and_raftlog_and_their_dependencies_have_no_item_of_their_own(environment):
    assert (
        environment("import msgspec, grpc, google.protobuf, yarl, statemachines.kv, decimal, test, gone", {})
        == {}
    )


def test_installed_libraries_count_with_their_requirements(environment):
    found = environment("from django.db import models\nimport pydantic", {})
    assert {"django", "asgiref", "sqlparse", "pydantic", "pydantic-core"} <= found.keys()
    assert "#" in found["django"]
    assert "#" not in found["pydantic-core"]  # its files depend on the platform


@pytest.mark.parametrize(
    "code, files, name",
    [
        ("import money", {"money.py": "RATE"}, "money"),
        ("import money", {"money/__init__.py": "__version__ = '1'", "money/tax.py": "RATE"}, "money"),
        ("import money", {"money/__init__.py": "", "money/rates.csv": "RATE"}, "money"),
        ("import money", {"money.py": "from tax import *", "tax.py": "RATE"}, "tax"),
        ("from corp import money", {"corp/money.py": "RATE", "corp/other.py": ""}, "corp.money"),
        ("import money", {"money.abi3.so": "RATE"}, "money"),
        ("from . import fast", {"../shop/fast.abi3.so": "RATE"}, "shop.fast"),
    ],
)
def test_a_library_without_metadata_counts_with_all_of_its_files(environment, code, files, name):
    def release(rate: str) -> Mapping[str, str]:
        installed = {f"site-packages/{path}": text.replace("RATE", rate) for path, text in files.items()}
        return environment(code, installed)

    assert release("1") == release("1")
    assert dict(release("1").items() - release("2").items()).keys() == {name}


def test_a_distribution_is_found_by_its_files_and_requirements(environment):
    def release(rate: str) -> Mapping[str, str]:
        requirements = (
            "Tax_Tables[eu]",
            "tools; extra == 'dev'",
            "backport; python_version < '3.20'",
            "raftlog",
        )
        files = distribution(
            "py-money", {"corp/money.py": ""}, *(f"Requires-Dist: {r}" for r in requirements)
        )
        files |= distribution("tax_tables", {"tax.py": ""}, "Requires-Dist: eu; extra == 'eu'")
        files |= distribution("eu", {"eu.py": rate})
        for unused in ("tools", "backport"):
            files |= distribution(unused, {f"corp/{unused}.py": rate})
        return environment("import corp.money", files)

    assert release("1").keys() == {"py-money", "tax-tables", "eu"}
    assert release("1") == release("1")
    assert dict(release("1").items() - release("2").items()).keys() == {"eu"}


def test_an_editable_part_of_a_namespace_package_counts(environment, tmp_path, monkeypatch):
    class Finder:
        __module__ = "__editable___money_finder"

        def find_spec(self, name, path, target=None):
            file = tmp_path / "checkout" / "__init__.py"
            return spec_from_file_location(name, file) if name == "corp.money" else None

    def release(rate: str) -> Mapping[str, str]:
        install(tmp_path / "checkout", {"__init__.py": "", "tax.py": rate})
        return environment("import corp.money", {"site-packages/corp/other.py": ""})

    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path, Finder()])
    assert release("1").keys() == {"corp.money"}
    assert release("1") != release("2")


def test_imports_and_bytecode_change_nothing(tmp_path):
    files = {
        "shop.py": MACHINE + "def later():\n    import money, corp.tax\n",
        "site-packages/money/__init__.py": "",
        "site-packages/corp/tax/__init__.py": "",
    }
    with running_in(install(tmp_path / "a", files)):
        before = environment_of(importlib.import_module("shop").Shop)
    with running_in(home := install(tmp_path / "b", files)):
        compileall.compile_dir(home, quiet=1)
        compileall.compile_dir(home, quiet=1, legacy=True)
        importlib.import_module("shop").later()
        assert environment_of(importlib.import_module("shop").Shop) == before
    assert before.keys() == {"money", "corp.tax"}


@pytest.mark.parametrize(
    "code, file",
    [
        ("open('rates')", "rates"),
        ("json.load(open('conf/rates.json', 'rb'))", "conf/rates.json"),
        ("Path('rates.txt').open()", "rates.txt"),
        ("pandas.read_csv(HERE.parent / 'rates.csv')", "rates.csv"),
        ("open(os.environ.get('RATES', 'rates.csv'))", "rates.csv"),
        ("(Path(__file__).parent / 'data' / 'rates.json').read_text()", "shop/data/rates.json"),
        ("Path(__file__).parents[1].joinpath('rates.json').read_bytes()", "rates.json"),
        ("Path(__file__).with_suffix('.json').read_text()", "shop/machine.json"),
        ("open(os.path.join(os.path.dirname(__file__), '..', 'data', 'rates.json'))", "data/rates.json"),
        ("resources.files('shop.data').joinpath('rates.json').read_text()", "shop/data/rates.json"),
        ("(resources.files(__package__) / 'data' / 'rates').read_text()", "shop/data/rates"),
        ("from shop import data\n(resources.files(data) / 'rates').read_text()", "shop/data/rates"),
        ("resources.read_text('shop', 'rates')", "shop/rates"),
        ("pkgutil.get_data(__name__, 'data/rates')", "shop/data/rates"),
        ("(HERE / 'data' / name).read_text()", "shop/data/rates.json"),
        ("open(f'rates/{name}.csv')", "rates/eu.csv"),
        ("[each.read_text() for each in sorted(HERE.glob('*.csv'))]", "shop/eu.csv"),
        ("Table(HERE / 'data' / 'rates.bin')", "shop/data/rates.bin"),
        ("Table('rates.bin')", "shop/rates.bin"),
        ("def table(file):\n    return open(file)\ntable('rates')", "rates"),
        ("def at(n):\n    return HERE.parent / n\nopen(at('rates'))\nopen(at('out'), 'w')", "rates"),
    ],
)
def test_a_file_counts_if_it_is_read_or_lies_in_the_package(environment, code, file):
    first = environment(code, {file: "1"})
    assert first.keys() == {f"the file {file}"}
    assert first == environment(code, {file: "1"}) != environment(code, {file: "2"})


@pytest.mark.parametrize(
    "code, file",
    [
        ("print('log', 'data')", "log"),
        ("print('log', 'data')", "shop/log"),
        ("print('report.txt')", "report.txt"),
        ("open('sent.txt', 'a')", "sent.txt"),
        ("open('sent.txt')\nopen('sent.txt', mode='a')", "sent.txt"),
        ("open('sent.txt', 'r+')", "sent.txt"),
        ("path = HERE / 'seen.json'\npath.read_text()\npath.write_text('')", "shop/seen.json"),
        ("(HERE / 'seen.json').open('w')", "shop/seen.json"),
        ("open('seen.json')\nos.replace('seen.new', 'seen.json')", "seen.json"),
        ("open('seen.json')\nopen(os.path.join(name, 'seen.json'), 'w')", "seen.json"),
        ("open(HERE / 'out' / name)\nopen(HERE / 'out' / f'{name}.txt', 'w')", "shop/out/1.txt"),
        ("DATABASES = {'NAME': HERE / 'db.sqlite3'}", "shop/db.sqlite3"),
        ("sqlite3.connect(HERE / 'orders.dat')", "shop/orders.dat"),
        ("logging.basicConfig(filename=HERE / 'out.txt')", "shop/out.txt"),
        ("LOGGING = {'filename': HERE / 'out.txt'}", "shop/out.txt"),
        ("shelve.open('cache')", "cache"),
        ("open('node.pid')", "node.pid"),
        ("open(name)\nopen(f'{name}.json')", "any.json"),
        ("async def handle():\n    open('inbox.txt')", "inbox.txt"),
        ("from importlib import import_module\nprint('data')", "data/segment"),
    ],
)
def test_a_file_that_is_written_or_matches_by_coincidence_does_not_count(environment, code, file):
    assert environment(code, {file: "1"}) == {}


def test_the_end_of_a_large_file_counts(environment):
    first, second = (environment("open('big')", {"big": bytes(17 << 20) + end}) for end in (b"1", b"2"))
    assert first != second
