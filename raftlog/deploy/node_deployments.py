"""`NodeDeployments`: what the deployments of one node's groups share, and know of each other."""

from typing import TYPE_CHECKING

from raftlog.core.deployment import Code
from raftlog.core.ids import GroupId
from raftlog.deploy.codes import Codes

if TYPE_CHECKING:
    from raftlog.deploy.deployer import Deployer


class NodeDeployments:
    """The `Deployer` of each open replica, and the classes that the node has."""

    def __init__(self, codes: Codes) -> None:
        self.codes = codes
        self.deployers: dict[GroupId, Deployer] = {}

    def count_crossings(self) -> int:
        """Return how many groups that this node leads hold their commands for a switch of code."""
        return sum(deployer.holds_log for deployer in self.deployers.values())

    def has_unserved_group(self) -> bool:
        """Return whether some replica awaits a state that no node is known to have."""
        return any(deployer.is_unserved for deployer in self.deployers.values())

    def awaits_deployment(self, code: Code) -> bool:
        """Return whether some replica with this code stands by, although it has run its group before."""
        return any(deployer.stands_by_for_deployment(code) for deployer in self.deployers.values())
