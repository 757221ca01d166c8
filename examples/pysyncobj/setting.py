"""The settings with which `examples.pysyncobj.system` starts a PySyncObj node as a process."""

from jepsen_like.adapter import Setting


class NodeSetting(Setting, frozen=True, kw_only=True):
    """The settings of a PySyncObj node. Clients connect to `listen`, and peers connect to `raft`."""

    raft: str
    """The address on which this node listens for peers."""
    peers: tuple[str, ...]
    """The Raft addresses of the other nodes. `routes` maps each to the proxy address to dial."""
