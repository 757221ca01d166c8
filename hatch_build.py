"""Hooks of the build: the manual goes into the wheel, and README's links are made fit for a package index."""

import re
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface

_RELATIVE_LINK = re.compile(r"(?P<image>!?)\[(?P<text>[^]]*)\]\((?!\w+:|#)(?P<target>[^)\s]+)\)")


class Manual(BuildHookInterface):
    """Puts the pages where `raftlog docs` looks for them. An editable install reads those of the checkout."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version != "editable":
            for name in ("README.md", "ARCHITECTURE.md", "CHANGELOG.md", "docs"):
                build_data["force_include"][name] = f"raftlog/manual/{name}"


class Links(MetadataHookInterface):
    """Makes the description and the project's links from `files`, the web address of the repository's files."""

    def update(self, metadata: dict[str, Any]) -> None:
        base = self.config["files"].rstrip("/")
        readme = Path(self.root, "README.md").read_text(encoding="utf-8")
        text = _RELATIVE_LINK.sub(lambda link: _absolute(link, base), readme)
        metadata["readme"] = {"content-type": "text/markdown", "text": text}
        links = {
            "Source": base,
            "Documentation": f"{base}/README.md#documentation",
            "Changelog": f"{base}/CHANGELOG.md",
        }
        metadata["urls"] = links if base else {}


def _absolute(link: re.Match[str], base: str) -> str:
    """Without an address, a link's text stays and a picture goes."""
    if not base:
        return "" if link["image"] else link["text"]
    return f"{link['image']}[{link['text']}]({base}/{link['target']}{'?raw=true' if link['image'] else ''})"
