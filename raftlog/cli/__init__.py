"""The `raftlog` command. `app` has the command group and the error output, `exits` the exit codes."""

import atexit
import gc
import os
from collections.abc import Sequence

# gRPC would log the errors that we report to standard error a second time. It reads this when it is imported.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")

__all__ = ["main"]

_YOUNG_THRESHOLD = 20_000


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the command and leave with its exit code (`raftlog docs cli` lists them); an error is one sentence."""
    # Walking the modules for garbage, as they are loaded and again at the end, was a quarter of `raftlog kv get`.
    gc.set_threshold(_YOUNG_THRESHOLD)
    atexit.register(gc.freeze)
    from raftlog.cli import app

    app.main(arguments)
