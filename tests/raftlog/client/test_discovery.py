"""Which cluster a client or command without addresses finds."""

import shutil
import sys

import msgspec
import pytest

from raftlog import BlockingClient
from raftlog.admin.local_cluster import LocalCluster
from raftlog.client.cluster_file import ClusterFile, NodeEntry
from raftlog.client.discovery import (
    NODES_VARIABLE,
    TEST_CLUSTER_VARIABLE,
    TEST_FOLDERS_VARIABLE,
    FoundCluster,
    NoCluster,
    find_cluster,
    find_project,
)
from raftlog.client.loop_thread import close_discovering_clients
from raftlog.transport.address import BadAddress
from tests.support.processes import raftlog


@pytest.fixture
def project(tmp_path, monkeypatch):
    """A project with a cluster's directory, as seen by a program outside any test, in a subfolder."""
    (tmp_path / "pyproject.toml").write_text('[tool.raftlog]\nmachine = "kv"\n')
    (tmp_path / ".raftlog").mkdir()
    ClusterFile(1, (NodeEntry("n1", "127.0.0.1:1"),)).write(tmp_path / ".raftlog")
    (tmp_path / "app").mkdir()
    monkeypatch.chdir(tmp_path / "app")
    for name in (NODES_VARIABLE, TEST_CLUSTER_VARIABLE, TEST_FOLDERS_VARIABLE, "PYTEST_VERSION"):
        monkeypatch.delenv(name, raising=False)
    return tmp_path


def begin_tests(monkeypatch, folder):
    monkeypatch.setenv(TEST_FOLDERS_VARIABLE, msgspec.json.encode([str(folder)]).decode())


def test_the_environment_comes_before_the_project(project, monkeypatch):
    assert find_cluster() == FoundCluster(str(project / ".raftlog"), is_directory=True)
    monkeypatch.setenv(NODES_VARIABLE, " a:1, b:2 ")
    assert find_cluster() == FoundCluster("a:1, b:2")
    monkeypatch.setenv(NODES_VARIABLE, "data")
    assert find_cluster() == FoundCluster("data", is_directory=True)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_from_windows_names_its_directory(project, encoding):
    (project / "pyproject.toml").write_bytes('[tool.raftlog]\r\ndir = "données"\r\n'.encode(encoding))
    assert find_project().directory == project / "données"


def test_files_without_the_table_are_skipped_even_if_malformed(project):
    (project / "app/pyproject.toml").write_text("[project\n")
    assert find_project().root == project
    (project / "app/pyproject.toml").write_text("[tool.raftlog]\ndir = \n")
    with pytest.raises(BadAddress, match=r"app/pyproject\.toml is not valid TOML.*line 2"):
        find_project()


def test_a_project_in_a_folder_that_everyone_shares_does_not_count(project):
    project.chmod(0o1777)
    with pytest.raises(NoCluster, match="raftlog new"):
        find_cluster()


@pytest.mark.parametrize("folder", ["", "app", ".."])
def test_a_test_reaches_neither_the_project_nor_the_shells_cluster(project, monkeypatch, folder):
    monkeypatch.setenv(NODES_VARIABLE, "own:1")
    begin_tests(monkeypatch, (project / folder).resolve())
    with pytest.raises(NoCluster, match="request the fixture"):
        find_cluster()
    assert "request the fixture" in raftlog("status").error
    assert "request the fixture" in raftlog("kill", "leader").error
    monkeypatch.setenv(TEST_CLUSTER_VARIABLE, '{"target": "fixture:1"}')
    assert find_cluster().target == "fixture:1"
    monkeypatch.setenv(NODES_VARIABLE, "from-a-dotenv-file:1")
    assert find_cluster().target == "fixture:1"
    monkeypatch.delenv(TEST_CLUSTER_VARIABLE)
    with pytest.raises(NoCluster, match=TEST_CLUSTER_VARIABLE):
        find_cluster()
    monkeypatch.setenv(TEST_CLUSTER_VARIABLE, "set-by-the-test:1")
    assert find_cluster().target == "set-by-the-test:1"


@pytest.mark.real
@pytest.mark.medium
async def test_a_copied_project_does_not_reach_the_original(project, monkeypatch, tmp_path_factory):
    shutil.rmtree(project / ".raftlog")
    async with LocalCluster(project / ".raftlog", nodes=1, machine="kv") as original:
        addresses = original.addresses
    copy = shutil.copytree(project, tmp_path_factory.mktemp("copy") / "shop")
    monkeypatch.chdir(copy)
    with pytest.raises(NoCluster, match="is a copy of"):
        find_cluster()
    async with LocalCluster(copy / ".raftlog", fresh=True) as own:
        assert own.addresses != addresses
        assert find_cluster().target == str(copy / ".raftlog")
    monkeypatch.chdir(copy.rename(copy.with_name("moved")))
    assert find_cluster().is_directory


def test_a_test_reaches_a_project_of_its_own(project, monkeypatch, tmp_path_factory):
    begin_tests(monkeypatch, tmp_path_factory.mktemp("tests"))
    assert find_cluster().is_directory


def test_without_the_plugin_a_test_reaches_nothing(project, monkeypatch):
    assert "pytest" in sys.modules
    monkeypatch.setenv("PYTEST_VERSION", "9")
    monkeypatch.setenv(NODES_VARIABLE, "own:1")
    with pytest.raises(NoCluster):
        find_cluster()


def test_a_client_looks_each_time_that_it_opens(project, monkeypatch):
    client, named = BlockingClient(), BlockingClient("127.0.0.1:3")
    first = named._client
    assert client._client._addresses == ("127.0.0.1:1",)
    monkeypatch.setenv(NODES_VARIABLE, "127.0.0.1:2")
    close_discovering_clients()
    assert client._client._addresses == ("127.0.0.1:2",)
    assert named._client is first
    client.close()
    named.close()


def test_a_project_whose_cluster_never_ran_says_how_to_start_it(project):
    (project / ".raftlog/cluster.json").unlink()
    with pytest.raises(BadAddress, match="never started: run `raftlog cluster`"), BlockingClient():
        pass
    assert "never started" in BlockingClient().health().problems[0]
    assert raftlog("call").error.endswith("holds no cluster: `raftlog cluster` makes one")


def test_a_misspelled_setting_is_named(project):
    (project / "pyproject.toml").write_text('[tool.raftlog]\nmachines = "kv"\n')
    assert raftlog("cluster").error.endswith("has the unknown setting 'machines'; did you mean 'machine'?")
    (project / "pyproject.toml").write_text("[tool.raftlog]\nfresh = true\n")
    assert "unknown setting 'fresh'" in raftlog("cluster").error
