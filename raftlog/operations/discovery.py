"""The former path of `raftlog.admin.bootstrap`, for type checkers.

At run time, `raftlog.util.aliases` serves this path instead.
"""

from raftlog.admin.bootstrap import InitialCluster, form_cluster
from raftlog.admin.bootstrap import plan_initial_cluster as record

__all__ = ["InitialCluster", "form_cluster", "record"]
