"""Reads `undone_fixes.toml` as mutants, each of which brings a fixed bug back."""

import tomllib
from pathlib import Path

import msgspec

from jepsen_like.mutants.mutant import Mutant

UNDONE_FIXES = {
    name: msgspec.convert({"name": name, "class": "liveness", "what": "", **first, "also": more}, Mutant)
    for name, (first, *more) in tomllib.loads(Path(__file__).with_suffix(".toml").read_text()).items()
}
