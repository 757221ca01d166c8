"""Which folders a reload watches, and where it finds a class that has moved."""

import asyncio
import os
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


@pytest.mark.real
@pytest.mark.medium
@pytest.mark.asyncio
async def test_every_way_to_save_is_noticed_beside_odd_files(tmp_path, monkeypatch) -> None:
    write(tmp_path, {"shop.py": "price = 1", "other.py": "", "elsewhere.d/shop.py": "price = 4"})
    monkeypatch.chdir(tmp_path)
    (tmp_path / os.fsdecode(b"r\xe9sum\xe9.py")).touch()
    (tmp_path / "loop.py").symlink_to("loop.py")
    (tmp_path / "dangling.py").symlink_to("missing")
    os.mkfifo(tmp_path / "pipe.py")
    shop = tmp_path / "shop.py"

    def save_at_the_same_time():
        before = shop.stat()
        shop.write_text("price = 2")
        os.utime(shop, ns=(before.st_atime_ns, before.st_mtime_ns))

    saves = (
        save_at_the_same_time,
        lambda: os.utime(shop, (1, 1)),
        lambda: shop.write_bytes(b"\xff"),
        shop.unlink,
        lambda: shop.symlink_to("elsewhere.d/shop.py"),
        lambda: write(tmp_path, {"elsewhere.d/shop.py": "price = 5"}),
        (tmp_path / "other.py").unlink,
    )
    project = Project()
    project.follow([Source("shop", str(shop), "price = 0", is_package=False)])
    async with asyncio.timeout(240), asyncio.TaskGroup() as tasks:
        watching = tasks.create_task(project.watch())
        await project.saved.wait()
        for save in saves:
            project.saved.clear()
            save()
            await project.saved.wait()
        watching.cancel()


def test_a_scan_ignores_new_roots_other_files_and_the_imported_modules(tmp_path) -> None:
    write(tmp_path, {"work/shop.py": "", "src/tax.py": ""})
    project, roots, imported = Project(), [str(tmp_path / "work")], [tmp_path / "work/shop.py"]
    project._scan(roots, imported)
    roots.append(str(tmp_path / "src"))
    write(tmp_path, dict.fromkeys(("work/shop.py", "work/app.log", "work/.#shop.py"), "new"))
    assert not project._scan(roots, imported)[0]
    write(tmp_path, {"src/tax.py": "new"})
    assert project._scan(roots, imported)[0]
