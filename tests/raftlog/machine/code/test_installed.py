"""Which changes of installed distributions make another release."""

import importlib
import os
from base64 import urlsafe_b64encode
from hashlib import sha256
from itertools import count

import pytest

from raftlog.core.deployment import Code, short_name
from raftlog.deploy.old_code.stored_codes import StoredCodes
from raftlog.machine.code.installed import libraries_of
from raftlog.machine.code.sources import sources_of
from raftlog.past.levels import RELEASE_0_6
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


X86, ARM, LOCAL = (
    f"cp315-cp315-{each}" for each in ("manylinux_2_28_x86_64", "manylinux_2_28_aarch64", "linux_x86_64")
)


def wheel(name, files, *requirements, version="1.0", tag="py3-none-any"):
    info = f"{name.replace('-', '_')}-{version}.dist-info"
    headers = f"Name: {name}", f"Version: {version}", *(f"Requires-Dist: {each}" for each in requirements)
    listed = {
        **files,
        f"{info}/METADATA": "\n".join(headers),
        f"{info}/WHEEL": f"Root-Is-Purelib: {str(tag.endswith('any')).lower()}\nTag: {tag}\n",
    }
    digests = {path: urlsafe_b64encode(sha256(text.encode()).digest()) for path, text in listed.items()}
    rows = (
        f"{path},sha256={digests[path].decode().rstrip('=')},{len(text)}\n" for path, text in listed.items()
    )
    listed[f"{info}/RECORD"] = "".join(rows) + f"{info}/RECORD,,\n"
    return {f"site-packages/{path}": text for path, text in listed.items()}


@pytest.fixture
def host(tmp_path):
    """Return a function that installs wheels on a new host, and returns the code of a class that imports `module`."""
    hosts = count()

    def code_with(module, *wheels):
        files = {path: text for each in wheels for path, text in each.items()}
        if "site-packages/shop.py" not in files:
            files["shop.py"] = f"{MACHINE}def unused():\n    import {module}\n"
        with running_in(install(tmp_path / f"host{next(hosts)}", files)):
            found = libraries_of(sources_of(importlib.import_module("shop").Shop).modules)
        return Code("shop:Shop", environment=tuple(sorted(found.items())))

    return code_with


def changed(first, second):
    """Return the libraries that differ, none of which release 0.6.0 could tell apart."""
    assert first.at_level(RELEASE_0_6) == second.at_level(RELEASE_0_6)
    assert second.may_run(first.at_level(RELEASE_0_6))
    return set(map(short_name, first.differences(second)))


def test_a_library_that_raftlog_needs_too_counts_if_the_class_uses_it(host):
    def release(module, version, text):
        return host(module, wheel("h11", {"h11_stand_in.py": text}, version=version))

    first = release("h11_stand_in", "90", "")
    assert changed(first, release("h11_stand_in", "90", "")) == set()
    assert changed(first, release("h11_stand_in", "91", "")) == {"h11"}
    assert changed(first, release("h11_stand_in", "90", "EDITED = 1")) == {"h11"}
    assert release("os", "90", "").environment == ()


def test_a_library_that_raftlog_has_come_to_need_keeps_its_item(host):
    assert host("psutil, ijson").at_level(RELEASE_0_6).parts == {"psutil", "ijson"}


def test_naming_a_library_per_host_covers_its_details(tmp_path):
    codes = StoredCodes(tmp_path, (), print, per_host=["msgspec"])
    with running_in(install(tmp_path, {"shop.py": f"import h11, msgspec\n{MACHINE}"})):
        code = codes.code_of(importlib.import_module("shop").Shop)
    assert {"the version of h11", "the version of msgspec"} <= code.details
    assert code.details & {*code.per_host} == {name for name in code.details if " msgspec" in name}


def test_an_installed_extra_counts(host):
    extras = "Tax_Zones>=1; extra == 'zones'", "checker; extra == 'test'", "pip; extra == 'plugins'"
    postage = wheel("postage", {"postage.py": ""}, *extras, "checker; extra == 'all'", "gone; extra == 'all'")
    first, second = (host("postage", postage, wheel("tax-zones", {"zones.py": ""}, version=n)) for n in "12")
    assert changed(first, second) == {"tax-zones"}
    assert changed(first, host("postage", postage)) == {"postage"}
    tools = wheel("checker", {"checker.py": ""}), wheel("pip", {"pip.py": ""})
    assert host("postage", postage, *tools) == host("postage", postage)


def test_the_requirements_of_the_application_count(host):
    shop = wheel("shop", {"shop.py": MACHINE}, "postage[zones]", "raftlog")
    postage = wheel("postage", {"postage.py": ""}, "zones; extra == 'zones'")
    first, second = (host("", shop, postage, wheel("zones", {"zones.py": text})) for text in "12")
    assert changed(first, second) == {"zones"}


@pytest.mark.parametrize(
    "tags, file, counts",
    [
        ((X86, X86), "scoring/__init__.py", True),
        ((X86, X86), "scoring/model.bin", True),
        ((X86, X86), "scoring/fast.so", True),
        ((LOCAL, LOCAL), "scoring/__init__.py", True),
        ((LOCAL, LOCAL), "scoring/fast.so", False),  # each host may have compiled its own
        ((X86, ARM), "scoring/fast.so", False),
        ((X86, ARM), "scoring/_config.py", False),
        ((X86, X86), "scoring-1.0.dist-info/INSTALLER", False),
        ((X86, X86), "bin/score", False),
    ],
)
def test_a_rebuilt_wheel_counts_on_its_platform(host, tags, file, counts):
    first, second = (
        host("scoring", wheel("scoring", {"scoring/__init__.py": "", file: text}, tag=tag))
        for text, tag in zip("12", tags, strict=True)
    )
    assert changed(first, second) == ({"scoring"} if counts else set())
