"""What the value `-` means in the ways in which shell scripts redirect input."""

import os
import subprocess
from pathlib import Path

import pytest

from statemachines.kv.cli import hyphen
from tests.support.processes import PYTHON_SHEBANG, TIMEOUT

pytestmark = pytest.mark.real

# Loading the module by its path avoids the import of raftlog.
PUT = f"""{PYTHON_SHEBANG}
import runpy, sys
key, value = sys.argv[1:]
is_input = value == "-" and runpy.run_path({hyphen.__file__!r})["means_input"]()
print(key, sys.stdin.read().split() if is_input else value, end=";")
"""
LOOP = 'while read -r k v; do put "$k" "$v"; done'


@pytest.mark.parametrize(
    "content, script, stored, is_rejected",
    [
        ("x\n", "put k - < file", "k ['x'];", False),
        ("", "put k - < file", "k [];", False),
        ("", "put k -", "k -;", False),
        ("a -\nb 2\nc 3\n", f"{LOOP} < file", "a -;b 2;c 3;", False),
        ("a -\nb -\n", f"{LOOP} < file", "a -;b -;", False),
        ("a=-\nb=2\n", 'while IFS== read -r k v; do put "$k" "$v"; done < file', "a -;b 2;", False),
        ("a - note\nb 2 note\n", 'while read -r k v _; do put "$k" "$v"; done < file', "b 2;", True),
        ("a\nb\n", 'while read -r k; do put "app/$k" -; done < file', "", True),
        ("header\nx\n", "{ read -r _; put k -; } < file", "", True),
        ("a -\nb 2\n", f"cat file | {LOOP}", "b 2;", True),
        pytest.param("", "echo x | put k -", "k ['x'];", False, marks=pytest.mark.linux),
        pytest.param("", "echo x | timeout 99 put k -", "k ['x'];", False, marks=pytest.mark.linux),
    ],
)
def test_the_meaning_of_a_hyphen(
    tmp_path: Path, content: str, script: str, stored: str, is_rejected: bool
) -> None:
    (tmp_path / "file").write_text(content)
    (tmp_path / "put").write_text(PUT)
    (tmp_path / "put").chmod(0o755)
    done = subprocess.run(
        ["sh", "-c", script],
        cwd=tmp_path,
        env={**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )
    assert (done.stdout, "use --file -" in done.stderr) == (stored, is_rejected)
