"""Builds the virtual environment of a release, offline and in a few milliseconds.

The application `shop` and the library `taxes` are installed from wheels. raftlog and Django come from this
interpreter's environment, through a `.pth` file. Django's settings are in a module that the application never imports.
"""

import base64
import hashlib
import os
import re
import site
import sysconfig
import venv
import zipfile
from collections.abc import Mapping
from importlib.resources import files
from pathlib import Path
from typing import cast, get_args

import raftlog
from jepsen_like.real.releases.plan import Place, Release

_PLACE = re.compile(rf"\$(?P<place>{'|'.join(get_args(Place))})\b(?:: (?P<type>[^=\n]*[\w\]]))?")


def install(release: Release, directory: Path) -> None:
    """Create a virtual environment with the release in a new directory. Programs must run in its parent."""
    venv.EnvBuilder(symlinks=True).create(directory)
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(directory)}))
    shared = [*site.getsitepackages(), str(Path(raftlog.__file__).parents[1])]
    (packages / "shared.pth").write_text("".join(f"{path}\n" for path in shared))

    application = {
        "shop/__init__.py": "",
        "shop/ledger.py": _render("ledger.py.in", release),
        "shop/management/commands/traffic.py": _render("traffic.py.in", release),
    }
    fees = f'{{"fee": {release.data}}}\n'
    if release.packages_data:
        application["shop/fees.json"] = fees
        (directory.parent / "fees.json").unlink(missing_ok=True)
    else:
        (directory.parent / "fees.json").write_text(fees)
    # Like many libraries, this one is imported under another name than it is installed, and has no `__version__`.
    library = {
        "taxes/__init__.py": "",
        "taxes/rates.py": f"def rate():\n    return {release.library}\n",
    }
    for wheel in (
        _write_wheel(directory, "shop", f"{release.code}.{release.data}", application),
        _write_wheel(directory, "python_taxes", f"{release.library}.0", library),
    ):
        with zipfile.ZipFile(wheel) as archive:
            archive.extractall(packages)

    (directory / "etc").mkdir()
    (directory / "etc/production.py").write_text(
        f'INSTALLED_APPS = ["shop"]\nSURCHARGE = {release.setting}\n'
    )


def variables(release: Release, directory: Path) -> dict[str, str]:
    """Return the environment variables of the programs that run in the environment at `directory`."""
    return inherited_variables() | {
        "PYTHONUNBUFFERED": "1",
        "PYTHONPATH": str(directory / "etc"),
        "DJANGO_SETTINGS_MODULE": "production",
        "RAFTLOG_RELEASE": release.name,
    }


def inherited_variables() -> dict[str, str]:
    """Return this process's variables, except those that could point a program at another cluster or other modules."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("RAFTLOG_", "PYTHON"))}


def _render(template: str, release: Release) -> str:
    """Fill in a template.

    A line with `$mark` or `$option` is repeated for each of the release's marks or options. A place, such as `$row`,
    becomes its present name, and an annotation that follows a place declares the former names.
    """

    def name_place(match: re.Match[str]) -> str:
        *former, name = release.names(cast(Place, match["place"]))
        if not match["type"]:
            return name
        rename = f"RenamedFrom({', '.join(map(repr, former))})"
        return f"{name}: Annotated[{match['type']}, {rename}]" if former else f"{name}: {match['type']}"

    lines, folder = [], "Path(__file__).parent" if release.packages_data else "Path()"
    for line in (files(__package__) / "application" / template).read_text().splitlines(keepends=True):
        if "$mark" in line:
            lines += [line.replace("$mark", str(mark)) for mark in release.marks]
        elif "$option" in line:
            lines += [line.replace("$option", str(option)) for option in release.options]
        else:
            lines.append(line.replace("$code", str(release.code)).replace("$folder", folder))
    return _PLACE.sub(name_place, "".join(lines))


def _write_wheel(directory: Path, name: str, version: str, sources: Mapping[str, str]) -> Path:
    info = f"{name}-{version}.dist-info"
    contents = {
        **sources,
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nGenerator: jepsen_like\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    record = []
    wheel = directory / f"{name}-{version}-py3-none-any.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        for path, text in contents.items():
            archive.writestr(path, data := text.encode())
            digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
            record.append(f"{path},sha256={digest},{len(data)}\n")
        archive.writestr(f"{info}/RECORD", "".join([*record, f"{info}/RECORD,,\n"]))
    return wheel
