"""Builds the manual as a searchable site, and serves the site: `make docs`, `make site`.

The navigation comes from docs/index.md, and the API reference from the modules listed in docs/reference.md.
Zensical renders the pages.
"""

import importlib.metadata
import json
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from itertools import groupby
from pathlib import Path
from typing import Any

import click

from raftlog import __version__
from raftlog.cli.app import app
from raftlog.cli.commands.develop.docs import pages
from raftlog.cli.reference import MODULE_ROW, command_helps
from raftlog.server.monitoring.catalogue import catalogue_entries

ROOT = Path(__file__).resolve().parents[2]
PLACE = ROOT / "build" / "docs"
SOURCE, SITE = PLACE / "source", PLACE / "site"
REFERENCE = "docs/reference.md"
NOTES = "raftlog/*/DESIGN.md"
STYLE = ".md-grid { max-width: 76rem } .md-typeset td code { word-break: normal }"
DOCSTRINGS = {
    "docstring_style": "google",
    "docstring_section_style": "list",
    "filters": ["!^_", "^__a?enter__$"],
    "show_labels": False,
    "members_order": "source",
    "merge_init_into_class": True,
    "separate_signature": True,
    "show_signature_annotations": True,
    "show_source": False,
    "show_symbol_type_heading": True,
}


def install_generator() -> None:
    """Install the `docs` extra into this environment if the extra is missing."""
    pins = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]["docs"]
    installed = {f"{each.name}=={each.version}" for each in importlib.metadata.distributions()}
    if not installed.issuperset(pins):
        print(f"Installing {' and '.join(pins)} ...", flush=True)
        subprocess.run(
            [
                sys.executable,
                "-m",
                "pip",
                "--disable-pip-version-check",
                "install",
                "-q",
                "--no-compile",
                *pins,
            ],
            check=True,
        )


def copy_pages() -> None:
    """Copy the pages and the files they link to into the build folder, keeping relative paths so that links work."""
    shutil.rmtree(PLACE, ignore_errors=True)
    shutil.copytree(ROOT / "docs", SOURCE / "docs")
    (SOURCE / "wide.css").write_text(STYLE)
    examples = ROOT / "examples"
    for file in (*ROOT.glob("*.md"), *ROOT.glob(NOTES), *examples.glob("*.md"), *examples.glob("*/*.*")):
        if file.is_file() and not file.name.startswith("."):
            copy = SOURCE / file.relative_to(ROOT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(file, copy)
    for page in SOURCE.rglob("*.md"):
        page.write_text(for_python_markdown(page.read_text(encoding="utf-8")), encoding="utf-8")


def for_python_markdown(text: str) -> str:
    """Convert GitHub's Markdown for the generator: indent nested lists by four spaces, and unescape pipes in code."""
    parts = re.split(r"(^```.*?^```$)", text, flags=re.MULTILINE | re.DOTALL)
    for number in range(0, len(parts), 2):
        nested = re.sub(r"^  - ", "    - ", parts[number], flags=re.MULTILINE)
        parts[number] = re.sub(r"`[^`\n]*`", lambda code: code[0].replace("\\|", "|"), nested)
    return "".join(parts)


def write_reference() -> list[Any]:
    """Write a reference page for each module, the command line and monitoring, and return their navigation entries."""
    overview = (SOURCE / REFERENCE).read_text(encoding="utf-8")
    (SOURCE / REFERENCE).write_text(MODULE_ROW.sub(r"- [`\1`](reference/\1.md):", overview), encoding="utf-8")
    texts = {
        "commands": "# Commands and flags\n\n" + "".join(command_help()),
        "monitoring": catalogue_page(),
    }
    texts |= {module: module_page(module) for module in MODULE_ROW.findall(overview)}
    (SOURCE / "docs" / "reference").mkdir()
    for name, text in texts.items():
        (SOURCE / "docs" / "reference" / f"{name}.md").write_text(text, encoding="utf-8")
    return [{"Overview": REFERENCE}, *(f"docs/reference/{name}.md" for name in texts)]


def catalogue_page() -> str:
    """Return the reference page of metrics, alerts, conditions, skipped checks and log events."""
    lines = ["# Metrics, alerts and conditions", "", "[Monitoring](../metrics.md) explains how to use them."]
    for section, entries in groupby(catalogue_entries(), lambda entry: entry.section):
        lines += ["", f"## {section}", "", *(f"- **`{entry.name}`**: {entry.text}" for entry in entries)]
    return "\n".join(lines) + "\n"


def module_page(module: str) -> str:
    """Return the reference page of a module.

    Only classes of `raftlog` show inherited members, which `Client` needs. Every state machine would repeat the
    members of `Machine`.
    """
    inherited = json.dumps(module.startswith("raftlog"))
    return f"# {module}\n\n::: {module}\n    options:\n      inherited_members: {inherited}\n"


def command_help() -> Iterator[str]:
    """Yield a Markdown section with the `--help` of each command."""
    for name, text in command_helps(click.Context(app, info_name="raftlog")):
        yield f"{'#' * max(2, len(name.split()))} {name}\n\n```text\n{text}\n```\n\n"


def navigation(reference: list[Any]) -> list[Any]:
    """Return the site's navigation: a tab for each part of the index, and a section for each of its groups."""
    parts: dict[str, dict[str, list[Any]]] = {}
    for page in pages():
        if page.part:
            path = page.file.relative_to(ROOT).as_posix()
            entry = {page.title: reference if path == REFERENCE else path}
            parts.setdefault(page.part, {}).setdefault(page.group, []).append(entry)
    tabs = {
        part: [*groups.pop("", []), *({group: listed} for group, listed in groups.items())]
        for part, groups in parts.items()
    }
    examples = [page.relative_to(SOURCE).as_posix() for page in sorted(SOURCE.glob("examples/**/*.md"))]
    tabs["Guides"] = ["docs/index.md", *tabs["Guides"], {"Examples": examples}]
    notes = [{note.parent.name: note.relative_to(ROOT).as_posix()} for note in sorted(ROOT.glob(NOTES))]
    tabs["Contributors' guide"].append({"Design notes": notes})
    return [{"Home": "README.md"}, *({title: listed} for title, listed in tabs.items())]


def settings(nav: list[Any]) -> dict[str, Any]:
    """Return the configuration of the site generator."""
    palette = [
        {"media": "(prefers-color-scheme)", "toggle": {"icon": "lucide/sun-moon", "name": "Light"}},
        {
            "media": "(prefers-color-scheme: light)",
            "scheme": "default",
            "toggle": {"icon": "lucide/sun", "name": "Dark"},
        },
        {
            "media": "(prefers-color-scheme: dark)",
            "scheme": "slate",
            "toggle": {"icon": "lucide/moon", "name": "As the system"},
        },
    ]
    return {
        "site_name": f"raftlog {__version__}",
        "docs_dir": SOURCE.name,
        "site_dir": SITE.name,
        "use_directory_urls": False,
        "nav": nav,
        "extra_css": ["wide.css"],
        "theme": {
            "font": False,  # or they would come from Google
            "features": ["content.code.copy", "navigation.sections", "navigation.tabs", "search.highlight"],
            "palette": palette,
        },
        "markdown_extensions": [
            "tables",
            "pymdownx.highlight",
            "pymdownx.superfences",
            {"toc": {"permalink": True}},
        ],
        "plugins": [
            "search",
            {"mkdocstrings": {"handlers": {"python": {"paths": [str(ROOT)], "options": DOCSTRINGS}}}},
        ],
    }


def build() -> int:
    """Rebuild the site. Return the generator's exit code, which is nonzero if a link or anchor is broken."""
    install_generator()
    copy_pages()
    (PLACE / "mkdocs.yml").write_text(json.dumps(settings(navigation(write_reference()))))  # JSON is YAML
    return subprocess.run(
        [sys.executable, "-m", "zensical", "build", "--strict"], cwd=PLACE, check=False
    ).returncode


def serve(port: int) -> None:
    """Serve the site on loopback until Ctrl-C."""
    try:
        server = ThreadingHTTPServer(("127.0.0.1", port), partial(SimpleHTTPRequestHandler, directory=SITE))
    except OSError as error:
        sys.exit(f'Port {port}: {error.strerror}. Name another one: make docs ARGS="--port {port + 1}"')
    with server, suppress(KeyboardInterrupt):
        print(f"The manual is at http://127.0.0.1:{server.server_port}/ until Ctrl-C.", flush=True)
        server.serve_forever()


@click.command()
@click.option(
    "--port", type=click.IntRange(0, 65535), default=8400, help="Where it is served; 0: at a free one."
)
@click.option("--build-only", is_flag=True, help="Do not serve it.")
def main(port: int, build_only: bool) -> None:
    """Build the manual as a site, and serve it."""
    if (code := build()) or build_only:
        sys.exit(code)
    serve(port)


if __name__ == "__main__":
    main()
