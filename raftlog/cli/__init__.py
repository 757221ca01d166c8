"""The `raftlog` command. `app` has the command group and the error output, `exits` the exit codes."""

import os

# gRPC would log the errors that we report to standard error a second time. It reads this when it is imported.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")

from raftlog.cli.app import main

__all__ = ["main"]
