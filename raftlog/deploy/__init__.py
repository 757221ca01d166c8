"""Changes a group's code at one log entry, so that new code never runs old commands.

A node whose code is not in force is a *standby*: it votes and stores entries, and a helper follows the log with the
earlier code. Once a majority of the voters has the same new code, the leader appends a mark and holds all commands. The
standbys *cross*: each stores the old code's snapshot at the mark, and restores it with its own class. One of them then
begins a term with the switch. An attempt that fails leaves no switch in the log, and the old code goes on.

- `extension`: the add-on's hooks. Start here, or at DESIGN.md.
- `deployer`, `code_exchange`: a replica's side of a deployment, and its reports and notices.
- `standby`, `helper_replay`, `rehearsal_schedule`: follow the log with the earlier code, rehearse, and cross.
- `switching`: the leader decides when to switch, and conducts the crossing.
- `candidates`: which code comes next, and in which parts the hosts may differ.
- `evidence`: whose replay may cross when no node runs the code in force.
- `migration_retry`: when the leader retries a migration that a pending timer has failed.
- `taking_over`, `takeover_check`, `restore_check`: the node's class loses nothing of a state that it takes over.
- `comparing`, `upgrade_check`, `checks`: compare a changed class with its predecessor.
- `codes`, `old_code`: the port through which a node identifies its classes and reaches earlier code, and its adapter.
- `code_protection`: changes that escape a deployment.
"""

from raftlog.util.lazy_import import exported_names as _exported_names
lazy from raftlog.deploy.checks.release.cluster_copy import ClusterCopy as ClusterCopy
lazy from raftlog.deploy.checks.release.cluster_copy import NotAvailable as NotAvailable
lazy from raftlog.deploy.checks.release.cluster_copy import RunningMachine as RunningMachine
lazy from raftlog.deploy.comparing.diff import Differ as Differ
lazy from raftlog.deploy.comparing.moved_keys import example_routes as example_routes
lazy from raftlog.deploy.comparing.replay import Answer as Answer
lazy from raftlog.deploy.comparing.replay import answer_of as answer_of
lazy from raftlog.deploy.comparing.schema import Schema as Schema
lazy from raftlog.deploy.comparing.schema import schema_of as schema_of
lazy from raftlog.deploy.extension import Deploy as Extension  # noqa: F401
lazy from raftlog.deploy.old_code.helper import start_spare_helper as start_spare_helper
lazy from raftlog.deploy.old_code.log_replay import UNCHECKED as UNCHECKED
lazy from raftlog.deploy.old_code.log_replay import DigestsDiffer as DigestsDiffer
lazy from raftlog.deploy.old_code.log_replay import ForeignState as ForeignState
lazy from raftlog.deploy.old_code.log_replay import HashSeedUnavailable as HashSeedUnavailable
lazy from raftlog.deploy.old_code.log_replay import LogReplay as LogReplay
lazy from raftlog.deploy.old_code.log_replay import OldCodes as OldCodes
lazy from raftlog.deploy.old_code.log_replay import Pieces as Pieces
lazy from raftlog.deploy.old_code.source_store import FOLDER as FOLDER
lazy from raftlog.deploy.old_code.source_store import CodeUnusable as CodeUnusable
lazy from raftlog.deploy.old_code.source_store import StoredClass as StoredClass
lazy from raftlog.deploy.old_code.source_store import find_stored_code as find_stored_code
lazy from raftlog.deploy.old_code.source_store import load_stored_class as load_stored_class
lazy from raftlog.deploy.old_code.source_store import read_stored_class as read_stored_class
lazy from raftlog.deploy.old_code.source_store import read_stored_sources as read_stored_sources
lazy from raftlog.deploy.taking_over.takeover import NameReplaced as NameReplaced
lazy from raftlog.deploy.taking_over.takeover import StateLost as StateLost
lazy from raftlog.deploy.taking_over.takeover import Takeover as Takeover

# What `raftlog.add_ons` asks for, and what other add-ons may use.
lazy from raftlog.deploy.upgrade_check import STARTUP_CHECKS as STARTUP_CHECKS

COMMANDS = {"check-release": "raftlog.deploy.commands.check_release:command"}

__all__ = list(_exported_names(globals()))
