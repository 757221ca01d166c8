"""The add-on that places groups on some of the nodes, and splits shards.

- `extension`, `admin_methods`: the add-on's part in a node. Start here, or at DESIGN.md.
- `call_samples`: remembers how clients use a replica, for the dry run and the trial of a split.
- `declared_layouts`: compares the configured shards and replicas with the cluster's.
"""

from raftlog.util.lazy_import import exported_names as _exported_names
lazy from raftlog.shards.checks.division import DivisionReport as DivisionReport
lazy from raftlog.shards.checks.division import check_logs as check_logs
lazy from raftlog.shards.checks.division import dry_run_division as dry_run_division
lazy from raftlog.shards.dividing.children import ChildState as ChildState
lazy from raftlog.shards.dividing.children import Division as Division
lazy from raftlog.shards.dividing.lineage import LineageApplier as ReplayApplier  # noqa: F401
lazy from raftlog.shards.dividing.workspace import Workspace as Workspace

# What `raftlog.add_ons` asks for, and what other add-ons may use.
lazy from raftlog.shards.extension import Shards as Extension  # noqa: F401
lazy from raftlog.shards.splitting import steps as steps
lazy from raftlog.shards.splitting.driver import why_not_multiple as why_not_multiple

COMMANDS = {
    "machine split": "raftlog.shards.commands.split:command",
    "placement": "raftlog.shards.commands.placement:command",
}

__all__ = list(_exported_names(globals()))
