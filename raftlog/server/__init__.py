"""The server: runs a node with its data directory and network ports, in an asyncio program or as its own process.

Start reading at `server`, which wires the other modules together.

- `options`, `layouts`, `context`, `data_directory`, `enrollment`, `node_runner`, `startup`: the lifecycle.
- `extension`: the hooks of add-ons.
- `ports`, `listener`: the host, which simulations replace.
- `machine_loader`: imports users' classes.
- `grpc`, `http`, `console`, `front_end`: the ports, which share `access`. `http_listener` opens the HTTP port, and
  `http_app` assembles its routes.
- `services`, `admin_service`: the requests of clients, and those of operators.
- `monitoring`: the status, conditions, and the catalogue of metrics and alerts for the manual.
- `leadership`, `handlers`: work on the leader.
- `process`, `runtime`: the signals, log, terminal and limits of `raftlog serve`.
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
