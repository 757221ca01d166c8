"""The `raftlog` command-line tool.

- `app`: the top-level command group and error output. `commands/`: one module per subcommand. `plugins`:
  subcommands from add-ons and other packages.
- `invocation`: the flags that all commands share. `parameters`: click parameter types. `exit_codes`: exit codes and
  `CommandFailed`. `settings`: flags in TOML files. `template/`: the files that `raftlog new` writes.
- `output`, `terminal`, `waits`: text, JSON, tables, progress bars, and what a command is waiting for.
- `machines`, `machine_choice`: importing state machine classes, and selecting one of a cluster's state machines.
- `node_output`, `reload`: what `raftlog cluster` shows of the user's code, and its `--reload`.
  `forked_nodes`: its quick start. `early_restart`: the hash seed of a node.
- `local_nodes`, `stopped_node`: access to the nodes of `raftlog cluster` and to a stopped node's data directory.
- `reference`: the help texts and docstrings that `raftlog docs` searches.
- `demo`: the failover demo. `failpoints`: fault injection for tests.
"""

import atexit
import gc
import os
from collections.abc import Sequence

from raftlog.cli.early_restart import restart_if_needed

# gRPC would log the errors that we report to standard error a second time. It reads this when it is imported.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")

__all__ = ["main"]

_YOUNG_THRESHOLD = 100_000


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the `raftlog` command and exit the process with its exit code.

    Errors are printed as one sentence on standard error. `raftlog docs cli` lists the exit codes.

    Example:
        main(["status", "127.0.0.1:7001", "--json"])
    """
    if arguments is None:
        restart_if_needed()
    # Garbage collection during imports and at exit would take a quarter of the run time of `raftlog kv get`.
    gc.set_threshold(_YOUNG_THRESHOLD)
    atexit.register(gc.freeze)
    from raftlog.cli import app

    app.main(arguments)
