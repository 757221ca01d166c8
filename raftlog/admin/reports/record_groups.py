"""The figures about the record groups of spread topics, for `raftlog status`, the console and the metrics."""

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from raftlog.admin.reports.figures import Figures, Gauges
from raftlog.core.topology import machine_name_in
from raftlog.pb import admin_pb2 as pb
from raftlog.transport.struct_codec import StructCodec
from raftlog.util.text import natural_key
from raftlog.util.units import format_size

MAX_WAIT_SECONDS = 10.0
"""How long a record group may lack a leader or an instruction without a warning. This covers an election."""


class RecordGroupStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a group that stores partitions of spread topics (`raftlog docs topics#spreading`)."""

    name: str
    leader: str | None
    """The name of the node to which clients are sent; None if no running leader is announced."""
    nodes: tuple[str, ...]
    partitions: int
    bytes: int | None
    """The size of one replica's records; None if no replica has reported its size."""
    undelivered: int
    """The number of instructions that the record group has not confirmed."""
    undelivered_seconds: float
    """The age of the oldest of these instructions."""
    leaderless_seconds: float

    @property
    def machine(self) -> str:
        """The name of the state machine to which the record group is attached."""
        return machine_name_in(self.name)


_CODEC = StructCodec(RecordGroupStatus, pb.RecordGroupStatus)


def known_record_groups(answers: Iterable[object]) -> list[RecordGroupStatus]:
    """Return one status for each record group in the nodes' responses, ordered by name."""
    reports: dict[str, list[RecordGroupStatus]] = {}
    for answer in answers:
        for message in answer.record_groups if isinstance(answer, pb.StatusReply) else ():
            reports.setdefault(message.name, []).append(_CODEC.read(message))
    return [_merge(reports[name]) for name in sorted(reports, key=natural_key)]


def describe_record_group(group: RecordGroupStatus) -> str:
    """Summarize a record group in one line."""
    parts = [
        f"{group.partitions:,} partition{'' if group.partitions == 1 else 's'}",
        "unknown size" if group.bytes is None else format_size(group.bytes),
        f"leader {group.leader}" if group.leader else "no announced leader",
    ]
    if group.nodes:
        parts.append(f"nodes {' '.join(group.nodes)}")
    if group.undelivered:
        parts.append(
            f"undelivered instructions: {group.undelivered:,} (oldest {group.undelivered_seconds:,.0f} s)"
        )
    return f"record group {group.name}: {', '.join(parts)}"


def record_group_warnings(groups: Iterable[RecordGroupStatus]) -> Iterator[str]:
    """Yield a warning with advice for each record group that has long lacked a leader or its instructions."""
    for group in groups:
        nodes = f"its nodes ({', '.join(group.nodes)})" if group.nodes else "its nodes"
        if group.leaderless_seconds > MAX_WAIT_SECONDS:
            yield (
                f"record group {group.name} has had no announced leader for {group.leaderless_seconds:,.0f} s, so "
                f"Kafka clients cannot use its partitions: check that a majority of {nodes} runs, and that each "
                "has a Kafka port (`raftlog docs topics#spreading`)"
            )
        elif group.undelivered_seconds > MAX_WAIT_SECONDS:
            yield (
                f"record group {group.name} has lacked instructions for {group.undelivered_seconds:,.0f} s, so its "
                f"transactions and new topics wait: check the disks and the network of {nodes}, and that the "
                f"leader of {group.machine} has a Kafka port (`raftlog docs topics#spreading`)"
            )


def _merge(reports: Sequence[RecordGroupStatus]) -> RecordGroupStatus:
    """Take the worst of each figure: a restarted node underestimates ages, and only replicas know the size."""
    oldest = max(reports, key=lambda report: (report.undelivered_seconds, report.undelivered))
    return msgspec.structs.replace(
        oldest,
        leader=oldest.leader if all(report.leader for report in reports) else None,
        leaderless_seconds=max(report.leaderless_seconds for report in reports),
        bytes=max((report.bytes for report in reports if report.bytes is not None), default=None),
    )


RECORD_GROUPS = Figures[RecordGroupStatus](
    key="record_groups",
    collect=known_record_groups,
    describe=lambda groups: map(describe_record_group, groups),
    warn=record_group_warnings,
    is_ready=lambda group: bool(group.leader),
    gauges=Gauges[RecordGroupStatus](
        labels={"name": lambda group: group.name},
        values=(
            (
                "record_group_partitions",
                "Partitions of spread topics in a record group.",
                lambda group: group.partitions,
            ),
            (
                "record_group_bytes",
                "Bytes of records in this node's replica of a record group.",
                lambda group: group.bytes,
            ),
            (
                "record_group_undelivered",
                "Instructions that a record group has not confirmed.",
                lambda group: group.undelivered,
            ),
            (
                "record_group_undelivered_seconds",
                "Seconds since this node first saw a record group's oldest unconfirmed instruction; use the max.",
                lambda group: group.undelivered_seconds,
            ),
            (
                "record_group_leaderless_seconds",
                "For how long a record group has had no announced leader; take the max of all nodes.",
                lambda group: group.leaderless_seconds,
            ),
        ),
    ),
)
