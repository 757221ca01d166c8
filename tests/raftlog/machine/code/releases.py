"""Installs releases of an application into folders, and inspects their class as a new process would."""

import importlib
import os
import sys
import zipfile
from collections.abc import Iterator, Mapping
from contextlib import chdir, contextmanager
from pathlib import Path

MACHINE = "from raftlog import Machine\nclass Shop(Machine):\n    total: int = 0\n"


def install(home: Path, files: Mapping[str, str | bytes]) -> Path:
    """Write files below `home`. A name such as `app.zip/shop.py` is a member of a zip file."""
    for name, content in files.items():
        data = content.encode() if isinstance(content, str) else content
        archive, is_member, member = name.partition(".zip/")
        file = home / (f"{archive}.zip" if is_member else name)
        file.parent.mkdir(parents=True, exist_ok=True)
        if is_member:
            with zipfile.ZipFile(file, "a") as target:
                target.writestr(member, data)
        else:
            file.write_bytes(data)
    return home


@contextmanager
def running_in(home: Path) -> Iterator[None]:
    """Work in `home` and import from it, its `site-packages` and its zip files. Forget those modules afterwards."""
    path, modules, writes_none = sys.path[:], dict(sys.modules), sys.dont_write_bytecode
    sys.path[:0] = map(os.fspath, (home, *home.glob("*.zip"), home / "site-packages"))
    sys.dont_write_bytecode = True
    importlib.invalidate_caches()
    try:
        with chdir(home):
            yield
    finally:
        for name in sys.modules.keys() - modules.keys():
            module = sys.modules[name]
            file = getattr(module, "__file__", None)
            if not file or file.startswith(str(home.parent)):
                if name.partition(".")[0] not in modules:
                    del sys.modules[name]
        sys.modules.update(modules)
        sys.path[:], sys.dont_write_bytecode = path, writes_none
