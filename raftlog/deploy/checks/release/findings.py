"""What the check of a release reports."""

from collections.abc import Iterable
from enum import StrEnum

import msgspec

from raftlog.machine.stored_values.approvals import Approved


class Severity(StrEnum):
    """What a finding means for the release. Only the first two keep the check from passing."""

    OBSTACLE = "obstacle"
    """The nodes would reject the release, or its migration would fail."""
    UNCHECKED = "unchecked"
    DROPPED = "dropped"
    CLIENTS = "clients"
    """Clients of the code in force would be affected."""
    NOTE = "note"


class Finding(msgspec.Struct, frozen=True):
    """One result of a check."""

    severity: Severity
    text: str
    remedy: str = ""
    groups: tuple[str, ...] = ()
    """The shards or attached groups in which it was found; empty if it concerns the whole state machine."""
    loss: Approved = frozenset()
    """The loss that an operator may approve."""
    approval: str = ""
    """Another value of `--accept-code` that removes the obstacle."""


def merged(findings: Iterable[Finding]) -> list[Finding]:
    """Return the findings by severity. Those of the same text or loss in several groups become one."""
    distinct: dict[object, Finding] = {}
    for finding in findings:
        first = distinct.setdefault(key := (finding.severity, finding.loss or finding.text), finding)
        distinct[key] = msgspec.structs.replace(
            first, groups=tuple(dict.fromkeys(first.groups + finding.groups))
        )
    return sorted(distinct.values(), key=lambda finding: list(Severity).index(finding.severity))
