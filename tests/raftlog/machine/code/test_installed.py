"""A library's `RECORD` stands for a file only while the file is as it was installed."""

import importlib
import os

from raftlog.machine.code.installed import libraries_of
from raftlog.machine.code.sources import sources_of
from tests.raftlog.machine.code.releases import MACHINE, install, running_in


def test_an_edit_that_keeps_the_size_of_a_file_changes_its_library(tmp_path):
    module, info = tmp_path / "site-packages/money.py", "money-1.0.dist-info"
    files = {
        "shop.py": f"import money\n{MACHINE}",
        "site-packages/money.py": "RATE = 1",
        f"site-packages/{info}/METADATA": "Name: money\nVersion: 1.0\n",
        f"site-packages/{info}/RECORD": f"money.py,sha256=recorded,8\n{info}/RECORD,,\n",
    }
    with running_in(install(tmp_path, files)):
        sources = sources_of(importlib.import_module("shop").Shop).modules
        installed_at = (tmp_path / f"site-packages/{info}/RECORD").stat().st_mtime
        os.utime(module, (installed_at - 1, installed_at - 1))
        installed = libraries_of(sources)
        module.write_text("RATE = 2")
        os.utime(module, (installed_at + 1, installed_at + 1))
        assert libraries_of(sources)["money"] != installed["money"]
