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

from raftlog.cli.exit_codes import CommandFailed
from raftlog.cli.invocation import Invocation, json_option
from raftlog.cli.output import typed_command
from raftlog.cli.parameters import DIRECTORY
from raftlog.util.version import __version__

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
    """Write a project into the folder NAME: a store on a Table with an Index, its tests, and a pyproject.toml.

    With `.` as NAME, the project is named after the working directory. No file is overwritten.
    """
    package = _package_name(folder.resolve().name)
    source, install = _installation()
    values = {
        "package": package,
        "distribution": package.replace("_", "-"),
        "version": __version__,
        "source": source,
        "install": install,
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
        install,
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


def _origin() -> tuple[dict[str, str | bool], list[str]] | None:
    """Return where this raftlog came from, as a source for uv and as arguments of pip, or None if that is unknown."""
    with suppress(metadata.PackageNotFoundError, ValueError, KeyError):
        origin = json.loads(metadata.distribution("raftlog").read_text("direct_url.json") or "")
        url, subdirectory = origin["url"], origin.get("subdirectory", "")
        inside, fragment = (
            ({"subdirectory": subdirectory}, f"#subdirectory={subdirectory}") if subdirectory else ({}, "")
        )
        if (vcs := origin.get("vcs_info")) is not None:
            if vcs["vcs"] != "git":
                return None
            commit = vcs["commit_id"]
            return {"git": url, "rev": commit, **inside}, [f"git+{url}@{commit}{fragment}"]
        if (parts := urlsplit(url)).scheme != "file":
            return {"url": url, **inside}, [url + fragment]
        if (path := Path(url2pathname(parts.path), subdirectory)).exists():
            if origin.get("dir_info", {}).get("editable", False):
                return {"path": str(path), "editable": True}, ["-e", str(path)]
            return {"path": str(path)}, [str(path)]
    return None


def _installation() -> tuple[str, str]:
    """Return raftlog's line in `[tool.uv.sources]`, and the command that installs the project.

    raftlog is on no index, where anybody could publish a package of that name. Neither uv nor pip may look there.
    """
    if (origin := _origin()) is None:
        return (
            f'raftlog = {{ path = "raftlog-{__version__}-py3-none-any.whl" }} # put the wheel here, or name a checkout',
            "pip install --no-deps -e . && pip install pytest    # in the environment that has raftlog",
        )
    source, arguments = origin
    fields = ", ".join(f"{key} = {json.dumps(value, ensure_ascii=False)}" for key, value in source.items())
    return (
        f"raftlog = {{ {fields} }}",
        f"pip install {shlex.join(arguments)} -e . pytest    # or begin each command with `uv run`",
    )
