"""`raftlog new`, and the project that it writes."""

import json
import os
import sys
import tomllib

import pytest
from hatchling.builders.sdist import SdistBuilder
from hatchling.builders.wheel import WheelBuilder

from raftlog import __version__
from raftlog.client.discovery import TEST_FOLDERS_VARIABLE
from tests.support.developer import Developer
from tests.support.processes import TIMEOUT, program_output, raftlog, run_program, succeed


def test_the_name_becomes_a_package(tmp_path):
    written = json.loads(succeed("new", tmp_path / "My Shop-2", "--json"))
    assert written["machine"] == "my_shop_2.store:Store"
    project = tomllib.loads((tmp_path / "My Shop-2/pyproject.toml").read_text())
    assert (project["project"]["name"], project["tool"]["raftlog"]) == (
        "my-shop-2",
        {"machine": written["machine"]},
    )


@pytest.mark.parametrize(
    "origin, source, words",
    [
        (
            {"url": "https://git.invalid/r.git", "vcs_info": {"vcs": "git", "commit_id": "abc"}},
            {"git": "https://git.invalid/r.git", "rev": "abc"},
            "git+https://git.invalid/r.git@abc",
        ),
        ({"url": "https://a.invalid/r.whl"}, {"url": "https://a.invalid/r.whl"}, "https://a.invalid/r.whl"),
        ({"url": "file:///", "dir_info": {"editable": True}}, {"path": "/", "editable": True}, "-e /"),
        ({"url": "file:///deleted/r.whl"}, {"path": f"raftlog-{__version__}-py3-none-any.whl"}, "--no-deps"),
        (None, {"path": f"raftlog-{__version__}-py3-none-any.whl"}, "--no-deps"),
    ],
)
def test_no_installer_asks_an_index_for_raftlog(tmp_path, monkeypatch, origin, source, words):
    (info := tmp_path / "site/raftlog-1.dist-info").mkdir(parents=True)
    (info / "METADATA").write_text("Name: raftlog\nVersion: 1\n")
    if origin is not None:
        (info / "direct_url.json").write_text(json.dumps(origin))
    monkeypatch.syspath_prepend(info.parent)
    output = succeed("new", folder := tmp_path / "shop")
    assert tomllib.loads((folder / "pyproject.toml").read_text())["tool"]["uv"]["sources"] == {
        "raftlog": source
    }
    for text in (output, (folder / "README.md").read_text()):
        assert f"pip install {words} -e ." in text


@pytest.mark.parametrize("name", ["2shop", "lädchen", "json", "class", "raftlog", "tests", "msgspec"])
def test_a_name_that_cannot_be_imported_is_rejected(tmp_path, name):
    assert raftlog("new", tmp_path / name).code == 2
    assert list(tmp_path.iterdir()) == []


def test_nothing_is_overwritten(tmp_path, monkeypatch):
    (folder := tmp_path / "shop").mkdir()
    monkeypatch.chdir(folder)
    (folder / "README.md").write_text("mine")
    (folder / "pyproject.toml").write_text("mine")
    assert raftlog("new", ".").error.startswith("pyproject.toml exists already")
    assert len(list(folder.iterdir())) == 2
    (folder / "pyproject.toml").unlink()
    assert "cd " not in succeed("new", ".")
    assert (folder / "README.md").read_text() == "mine"
    assert (folder / "shop/store.py").exists()


def test_packages_hold_no_data(tmp_path):
    succeed("new", folder := tmp_path / "shop")
    (folder / ".gitignore").unlink()  # a repository may have its own
    for name in (
        ".raftlog/n1/secret",
        "demo/n1/secret",
        "secret.backup",
        "shop/.raftlog/secret",
        "tests/secret",
    ):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).touch()
    for builder in (SdistBuilder, WheelBuilder):
        names = [file.relative_path for file in builder(str(folder)).recurse_included_files()]
        assert "shop/store.py" in names
        assert not [name for name in names if "secret" in name]


def test_a_cluster_inside_the_package_is_rejected(tmp_path, monkeypatch):
    succeed("new", folder := tmp_path / "shop")
    monkeypatch.chdir(folder / "shop")
    assert "inside the Python package shop" in raftlog("cluster", "--dir", "local/data").err
    assert not (folder / "shop/local").exists()


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.new_interpreters
def test_the_project_passes_its_tests_and_the_linter(tmp_path):
    succeed("new", folder := tmp_path / "shop")
    for words in (["check", "--extend-select", "I,B,UP"], ["format", "--check"]):
        program_output([sys.executable, "-m", "ruff", *words, "--no-cache"], cwd=folder)
    words = ["-q", "-W", "error", "-p", "no:asyncio"]  # the project does not install pytest-asyncio
    done = run_program([sys.executable, "-m", "pytest", *words], cwd=folder, timeout=5 * TIMEOUT)
    assert "2 passed" in done.stdout, done.stdout


@pytest.mark.real
@pytest.mark.slow
def test_commands_and_clients_need_no_flags_anywhere_in_the_project(tmp_path):
    succeed("new", folder := tmp_path / "shop")
    with (folder / "pyproject.toml").open("r+") as file:
        text = file.read().replace("[tool.raftlog]\n", "[tool.raftlog]\nnodes = 1\n")
        file.seek(0)
        file.write(text)
    outside_tests = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST")}
    del outside_tests[TEST_FOLDERS_VARIABLE]

    def python(*words):
        return program_output([sys.executable, *words], cwd=folder / "tests", env=outside_tests)

    with Developer(folder / "tests", directory=None) as developer:
        developer.wait_for("raftlog.Client()")
        assert "--dir" not in developer.shown
        python("-m", "raftlog", "call", "put", "tea", "3")
        assert len(json.loads(python("-m", "raftlog", "status", "--json"))["nodes"]) == 1
        python("-m", "raftlog", "kill", "leader")
        program = "import sys; sys.path += ['..']; import raftlog, shop.store as s; "
        program += "print(raftlog.BlockingClient().call(s.Store.take, 'tea', 1))"
        assert python("-c", program) == "2\n"
        python("-m", "raftlog", "backup", "--to", tmp_path / "shop.backup")
    python("-m", "raftlog", "restore", tmp_path / "shop.backup", "--dir", tmp_path / "restored")
    assert "shop.store:Store" in (tmp_path / "restored/cluster.json").read_text()
    assert (folder / ".raftlog/cluster.json").exists()
    assert not [each for each in (folder / ".raftlog").glob("n1*") if each.stat().st_mode & 0o077]
