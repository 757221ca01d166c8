"""Litters folders as file managers, editors and people do."""

import os
import shutil
from contextlib import suppress
from pathlib import Path


def leave_system_files(folder: Path) -> None:
    """Add the files that an empty folder may have."""
    for name in (".DS_Store", "._.DS_Store", "Thumbs.db", ".nfs123", ".gitkeep", "notes~", ".notes.swp"):
        (folder / name).write_bytes(b"stray")
    (folder / "lost+found").mkdir(exist_ok=True)


def litter(root: Path) -> None:
    """Add stray files, stray folders, and twins of the real files to every folder under `root`."""
    for folder in [root, *filter(Path.is_dir, root.rglob("*"))]:
        for path in list(folder.iterdir()):
            for name in (
                f"._{path.name}",
                f"{path.name}~",
                f"{path.name}.bak",
                f"{path.stem} copy{path.suffix}",
            ):
                (folder / name).write_bytes(b"stray")
            if path.is_dir():
                shutil.copytree(path, folder / f"{path.name} 2")
        leave_system_files(folder)
        for name in ("untitled folder", "2026"):
            (folder / name).mkdir()
        with suppress(OSError):  # macOS allows only UTF-8
            (folder / os.fsdecode(b"caf\xe9.snap")).write_bytes(b"stray")
