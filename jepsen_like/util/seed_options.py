"""Seeds that the user selects, with an option of pytest or an environment variable."""

import os
import shlex
import sys
from pathlib import Path


def rerun_command(option: str, variable: str, seed: int) -> str:
    """Return a shell command that reruns the current test with the option, or the program with the variable."""
    if test := os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]:
        return f"python -m pytest {shlex.quote(test)} {option}={seed}"
    return f"{variable}={seed} {shlex.join([Path(sys.executable).name, *sys.orig_argv[1:]])}"


def number_from_environment(variable: str) -> int | None:
    text = os.environ.get(variable)
    if text is not None and not text.isdigit():
        raise ValueError(f"{variable}={text!r} in the environment is not a number")
    return None if text is None else int(text)
