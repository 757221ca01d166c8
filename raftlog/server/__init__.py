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

from raftlog.util.lazy_import import exported_names as _exported_names

# Lazy, because importing all of these takes longer than most commands run.
lazy from raftlog.server.address import Address as Address
lazy from raftlog.server.address import BadAddress as BadAddress
lazy from raftlog.server.errors import CannotServe as CannotServe
lazy from raftlog.server.machine_loader import BadMachine as BadMachine
lazy from raftlog.server.machine_loader import load_machine as load_machine
lazy from raftlog.server.options import BadOptions as BadOptions
lazy from raftlog.server.options import ServeOptions as ServeOptions
lazy from raftlog.server.options import check_name as check_name
lazy from raftlog.server.server import Server as Server

__all__ = list(_exported_names(globals()))
