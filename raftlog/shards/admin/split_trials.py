"""Begins, reads and ends the trial of a split on all nodes (`raftlog machine split --trial`)."""

import asyncio
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from raftlog.admin import Forbidden, Refused, Unreachable, methods
from raftlog.admin.members import Members
from raftlog.admin.values import SplitUsage, TrialRecord
from raftlog.core.ids import GroupId
from raftlog.machine.routing.split_risks import Finding, merge_findings

_MAX_SAMPLE_BYTES = 2 << 20


@dataclass(frozen=True, slots=True)
class ClusterUsage:
    """What the nodes know about the calls of a state machine that may be split into `shards`."""

    shards: int = 0
    nodes: Mapping[str, SplitUsage] = field(default_factory=dict)
    """The response of each node, by name."""
    failures: Mapping[str, str] = field(default_factory=dict)
    """Why each other node has not responded."""

    @property
    def trials(self) -> list[TrialRecord]:
        """The nodes' records of the trial; empty if no trial runs."""
        return [usage.trial for usage in self.nodes.values() if usage.trial is not None]

    @property
    def findings(self) -> list[Finding]:
        """The trial's findings, summed over all nodes."""
        return merge_findings(finding for trial in self.trials for finding in trial.findings)

    @property
    def features(self) -> list[str]:
        """A warning for each feature in use that a split would change."""
        return list(dict.fromkeys(text for usage in self.nodes.values() for text in usage.features))

    def samples_of(self, group: GroupId) -> tuple[bytes, ...]:
        """Return recent calls of a group from all nodes, as far as they fit into a request."""
        bodies: dict[bytes, None] = {}
        for usage in self.nodes.values():
            room = _MAX_SAMPLE_BYTES // len(self.nodes)
            for sample in usage.samples:
                if sample.group == group and (room := room - len(sample.body)) >= 0:
                    bodies[sample.body] = None
        return tuple(bodies)

    def gaps(self) -> Iterator[str]:
        """Describe the calls that no node has checked."""
        for name, reason in self.failures.items():
            yield f"the calls that {name} has served: {reason}"
        for name, usage in self.nodes.items() if self.trials else ():
            if usage.trial is None:
                yield f"the calls that {name} serves, because it has no trial: repeat --trial or --cancel"
            elif usage.trial.shards % self.shards:  # keys that share one of 8 shards also share one of 4
                yield f"live calls for {self.shards} shards, because the trial is for {usage.trial.shards}"
            elif usage.is_copying:
                yield f"the state that calls use on {name}, which has yet to copy that state"
            elif usage.backlog:
                yield f"the last {usage.backlog:,} calls and log entries on {name}"


async def ask_all_nodes(members: Members, request: methods.TrySplit) -> ClusterUsage:
    """Send a request to every member. Raises like `Members.view`; the failure of one node is part of the result."""
    nodes, failures = dict[str, SplitUsage](), dict[str, str]()
    listed = (await members.wait_for_leader()).membership.members
    requests = (members.operator.call(member.client_address, methods.TRY_SPLIT, request) for member in listed)
    for member, response in zip(listed, await asyncio.gather(*requests, return_exceptions=True), strict=True):
        if isinstance(response, SplitUsage):
            nodes[member.name] = response
        elif isinstance(response, Unreachable | Refused) and not isinstance(response, Forbidden):
            failures[member.name] = str(response)
        else:
            raise response
    return ClusterUsage(request.shards, nodes, failures)
