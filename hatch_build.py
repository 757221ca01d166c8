"""Hatch build hooks that add the manual to the wheel and make the README's links work on a package index."""

import re
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface

_RELATIVE_LINK = re.compile(r"(?P<image>!?)\[(?P<text>[^]]*)\]\((?!\w+:|#)(?P<target>[^)\s]+)\)")


class Manual(BuildHookInterface):
    """Adds the manual and the `.proto` files to the wheel. An editable install uses the checkout's files instead."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version != "editable":
            for name in ("README.md", "ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md", "docs"):
                build_data["force_include"][name] = f"raftlog/manual/{name}"
            for file in sorted(Path(self.root, "proto/raftlog/pb").glob("*.proto")):
                build_data["force_include"][str(file)] = f"raftlog/pb/{file.name}"


class Links(MetadataHookInterface):
    """Generates the package description and project URLs from the `files` setting, the repository's base URL."""

    def update(self, metadata: dict[str, Any]) -> None:
        base = self.config["files"].rstrip("/")
        readme = Path(self.root, "README.md").read_text(encoding="utf-8")
        text = _RELATIVE_LINK.sub(lambda link: _absolute(link, base), readme)
        metadata["readme"] = {"content-type": "text/markdown", "text": text}
        links = {
            "Source": base,
            "Documentation": f"{base}/docs/index.md",
            "Changelog": f"{base}/CHANGELOG.md",
        }
        metadata["urls"] = links if base else {}


def _absolute(link: re.Match[str], base: str) -> str:
    """Return a Markdown link made absolute. If `base` is empty, keep only a link's text and drop images."""
    if not base:
        return "" if link["image"] else link["text"]
    return f"{link['image']}[{link['text']}]({base}/{link['target']}{'?raw=true' if link['image'] else ''})"
