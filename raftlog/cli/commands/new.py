"""`raftlog new`: writes a small project from the files in `raftlog/cli/template`."""

import json
import keyword
import re
import shlex
import sys
from contextlib import suppress
from importlib import metadata, resources
from pathlib import Path
from string import Template
from urllib.parse import urlsplit
from urllib.request import url2pathname

import click

from raftlog import __version__
from raftlog.cli.exit_codes import CommandFailed
from raftlog.cli.invocation import Invocation, json_option
from raftlog.cli.output import typed_command
from raftlog.cli.parameters import DIRECTORY

_FILES = {
    "pyproject.toml": "pyproject.toml.in",
    "README.md": "README.md.in",
    ".gitignore": "gitignore.in",
    "$package/__init__.py": "init.py.in",
    "$package/store.py": "store.py.in",
    "tests/test_simulated.py": "test_simulated.py.in",
    "tests/test_real.py": "test_real.py.in",
}
"""The template of each file of a project."""
_OPTIONAL = ("README.md", ".gitignore")
"""The files that a new repository often has already, and that are then left alone."""
_NAME = re.compile(r"[A-Za-z]([A-Za-z0-9 ._-]*[A-Za-z0-9])?")
_OWN_NAMES = ("raftlog", "statemachines", "jepsen_like", "tests", "test", "pytest")


@click.command("new")
@click.argument("folder", metavar="NAME", type=DIRECTORY)
@json_option
@click.pass_obj
def command(invocation: Invocation, folder: Path) -> None:
    """Write a project into the folder NAME: a store on a Table, its tests, and a pyproject.toml.

    With `.` as NAME, the project is named after the working directory. No file is overwritten.
    """
    package = _package_name(folder.resolve().name)
    values = {
        "package": package,
        "distribution": package.replace("_", "-"),
        "version": __version__,
        "sources": _uv_sources(),
    }
    templates = resources.files("raftlog.cli") / "template"
    texts = {
        folder / Template(path).substitute(values): Template((templates / name).read_text()).substitute(
            values
        )
        for path, name in _FILES.items()
        if not (path in _OPTIONAL and (folder / path).exists())
    }
    if taken := [path for path in texts if path.exists() or path.is_symlink()]:
        advice = "choose another name"
        if taken[0].name == "pyproject.toml":
            advice += ', or add to that file the table [tool.raftlog] with machine = "module:Class"'
        raise CommandFailed(f"{taken[0]} exists already: {advice}. Nothing was written")
    for path, text in texts.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("x", encoding="utf-8") as file:
            file.write(text)
    program = typed_command()
    steps = [] if folder.resolve() == Path.cwd() else [f"cd {shlex.quote(str(folder))}"]
    steps += [
        "pip install -e . pytest     # or begin each command with `uv run`",
        "pytest",
        f"{program} cluster --reload    # and in another terminal: {program} call put tea 3",
    ]
    invocation.report(
        {"dir": str(folder), "machine": f"{package}.store:Store", "files": [str(path) for path in texts]},
        f"Wrote {folder / package / 'store.py'} and its tests. Next:",
        *(f"  {step}" for step in steps),
    )


def _package_name(name: str) -> str:
    """Return the package of a project with this name. Raises click.UsageError."""
    if not _NAME.fullmatch(name):
        raise click.UsageError(
            f"{name!r} cannot name a Python package: begin with a letter, and use ASCII letters, digits, - and _"
        )
    package = re.sub(r"[ ._-]+", "_", name).lower()
    is_taken = keyword.iskeyword(package) or package in sys.stdlib_module_names or package in _OWN_NAMES
    if is_taken or package in metadata.packages_distributions():
        raise click.UsageError(
            f"Python or an installed package has the name {package!r}: choose another, such as my_{package}"
        )
    return package


def _uv_sources() -> str:
    """Return the table that tells uv where this raftlog came from, if that was a file or folder and no index."""
    with suppress(metadata.PackageNotFoundError, ValueError, KeyError):
        origin = json.loads(metadata.distribution("raftlog").read_text("direct_url.json") or "")
        url = urlsplit(origin["url"])
        if url.scheme == "file" and (path := Path(url2pathname(url.path))).exists():
            editable = ", editable = true" * origin.get("dir_info", {}).get("editable", False)
            quoted = json.dumps(str(path), ensure_ascii=False)
            return f"\n[tool.uv.sources]\nraftlog = {{ path = {quoted}{editable} }}\n"
    return ""
