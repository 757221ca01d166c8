"""The record that a series of deployments leaves."""

from raftlog import Machine
from raftlog.core.deployment import Deployment
from raftlog.machine.releases.call_history import call_history
from tests.support.codes import code_named


def deployment_after(*machines: type[Machine]) -> Deployment | None:
    """Deploy each class as a new code."""
    deployment = None
    for index, machine in enumerate(machines, 1):
        code = code_named(f"Till{index}")
        deployment = Deployment(code, index, 0, names=call_history(machine, code, deployment, b""))
    return deployment
