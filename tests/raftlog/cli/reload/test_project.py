"""Which folders a reload watches, and where it finds a class that has moved."""

import asyncio
import time

import pytest

from raftlog.cli.reload.project import Project, find_classes, package_folders
from raftlog.machine.code.sources import Source


def write(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def test_environments_clusters_and_folders_that_cannot_be_imported_are_skipped(tmp_path) -> None:
    skipped = ("venv/pyvenv.cfg", "data/cluster.json", ".git/a", "my-notes/a", "node_modules/a/b")
    write(tmp_path, dict.fromkeys((*skipped, "shop/inner/a.py"), ""))
    (tmp_path / "loop").symlink_to(tmp_path)
    assert package_folders([str(tmp_path)]) == [tmp_path, tmp_path / "shop", tmp_path / "shop/inner"]


def test_a_class_is_found_by_its_own_or_its_stored_name_in_changed_files_only(tmp_path) -> None:
    files = {
        "shop/__init__.py": "class Shop: ...",
        "store.py": "class Store:\n    name = 'Shop'\nclass Other:\n    title = 'Shop'",
        "broken.py": "class Shop(",
        "store copy.py": "class Shop: ...",
    }
    write(tmp_path, files)
    assert find_classes([str(tmp_path)], ["Shop"], 0) == ["store:Store", "shop:Shop"]
    assert find_classes([str(tmp_path)], ["Shop"], time.time() + 1) == []


@pytest.mark.real
@pytest.mark.asyncio
async def test_a_save_before_the_watch_and_a_module_in_a_new_folder_are_noticed(
    tmp_path, monkeypatch
) -> None:
    write(tmp_path, {"src/shop.py": "new", "work/notes.txt": ""})
    monkeypatch.chdir(tmp_path / "work")
    project = Project()
    project.follow([Source("shop", str(tmp_path / "src/shop.py"), "old\n", is_package=False)])
    assert project.roots == [str(tmp_path / "src"), str(tmp_path / "work")]
    async with asyncio.timeout(240), asyncio.TaskGroup() as tasks:
        watching = tasks.create_task(project.watch())
        await project.saved.wait()
        project.saved.clear()
        write(tmp_path, {"work/new/models.py": ""})
        await project.saved.wait()
        watching.cancel()
