"""The repository's Compose file, with its defaults filled in."""

import re
from typing import Any

import yaml

from tests.support import ROOT

NODES = ("n1", "n2", "n3")


def unset(text: str) -> str:
    """As Compose reads it where no variable of the user's is set."""
    return re.sub(r"\$\{\w+:-([^}]*)\}", r"\1", text)


COMPOSE: dict[str, Any] = yaml.safe_load(unset((ROOT / "docker-compose.yml").read_text(encoding="utf-8")))
