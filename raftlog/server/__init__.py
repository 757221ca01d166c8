"""The server: runs a node with its data directory and network ports, in an asyncio program or as its own process.

Start reading at `server`, which wires the other modules together.

- Lifecycle: `options`, `context`, `data_directory`, `enrollment`, `node_runner`, `startup_progress`, `readdress`,
  `restart_turn`.
- The host: `ports` and `listener`, which simulations replace, `memory_watch` and `disk_watch`.
- Users' classes: `machine_loader` imports them, and `upgrade_check` compares a changed class with its predecessor.
- Shards: `declared_layouts` checks the configured numbers, and `splitting` has the dry runs and trials of splits.
- Ports: `grpc`, `http` (opened by `http_listener`, assembled in `http_app`), `console` and `front_end`. All of them
  share `access`, `certificate_renewal`, `connection_limit` and `internal_errors`.
- Request handling: `services` for clients, `admin_service`, `status` and `conditions` for operators,
  `archive_service` and `archive_registry` for archivers.
- `catalogue` describes every metric, alert and condition, for the manual.
- Work on the leader: `leadership`, and the `handlers` of events.
- `raftlog serve`: `process` adds signal handling, and `logging_setup` writes the log to standard error. `terminal`
  connects prints and breakpoints to a developer.
"""

from typing import TYPE_CHECKING

from raftlog.util.lazy_import import lazy_getattr

if TYPE_CHECKING:
    from raftlog.server.address import Address, BadAddress
    from raftlog.server.errors import CannotServe
    from raftlog.server.machine_loader import BadMachine, load_machine
    from raftlog.server.options import BadOptions, ServeOptions, check_name
    from raftlog.server.server import Server
else:  # import lazily: importing all of these takes longer than most `raftlog` commands run
    __getattr__ = lazy_getattr(
        __name__,
        {
            "Address": "raftlog.server.address",
            "BadAddress": "raftlog.server.address",
            "BadMachine": "raftlog.server.machine_loader",
            "BadOptions": "raftlog.server.options",
            "CannotServe": "raftlog.server.errors",
            "ServeOptions": "raftlog.server.options",
            "Server": "raftlog.server.server",
            "check_name": "raftlog.server.options",
            "load_machine": "raftlog.server.machine_loader",
        },
    )

__all__ = [
    "Address",
    "BadAddress",
    "BadMachine",
    "BadOptions",
    "CannotServe",
    "ServeOptions",
    "Server",
    "check_name",
    "load_machine",
]
