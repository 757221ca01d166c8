"""The route `GET /metrics`, which exports a node's metrics in the Prometheus or OpenMetrics text format.

`ServerMetrics` holds the values of one scrape. The tables, `families` and `FIGURES` define every metric's name,
labels and help text.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from typing import Any, TypeAlias

from aiohttp import web
from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.exposition import choose_encoder
from prometheus_client.metrics_core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from raftlog.admin.placement_status import PlacementStatus
from raftlog.admin.reports.figures import Gauges
from raftlog.admin.reports.redundancy import Redundancy
from raftlog.admin.reports.status import FIGURES
from raftlog.core.ids import NodeId
from raftlog.core.membership import Membership
from raftlog.machine.builtin.outbox import HandlerStatus
from raftlog.machine.result import Kind
from raftlog.node.reporting.conditions import Condition, Notice, Problem
from raftlog.node.reporting.histogram import BUCKET_BOUNDS, Histogram
from raftlog.node.reporting.metrics import GroupMeasures, NodeMeasures, ResultCounts
from raftlog.server.access import AccessRole
from raftlog.server.http.routing import Route


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerMetrics:
    """The values from which one server's metrics are built. None means that a metric has no sample."""

    labels: Mapping[str, str]
    """The node's name, id, cluster, state machine and release."""
    serving: bool
    """Whether the node has caught up and knows a leader."""
    node: NodeMeasures | None
    """The running node's own metrics; None until the node runs."""
    ready: bool = False
    """Whether the node serves and carries its share of the replicas."""
    redundancy: Redundancy | None = None
    """The cluster's redundancy at the node's last poll of all members."""
    start_left: float | None = 0.0
    """Estimated seconds until the node has read and replayed its log; None if not known yet."""
    connected: frozenset[NodeId] = frozenset()
    """The peers to which this node has an open stream."""
    unsent: int = 0
    """Bytes queued for sending to peers."""
    subscribers: int = 0
    max_subscribers: int | None = None
    rejected_subscribers: int = 0
    front_end_connections: int | None = None
    """The number of open front-end connections; None if there is no front-end port."""
    front_end_gauges: Mapping[str, tuple[str, str, Mapping[str, float]]] = field(default_factory=dict)
    """The front end's gauges by name, each as (help text, label name, values by label value)."""
    internal_errors: Mapping[Any, int] = field(default_factory=dict)
    """The number of unexpected exceptions in request handlers, by entrance."""
    client_connections: int = 0
    max_client_connections: int = 0
    conditions: Sequence[Condition] = ()
    disk_free: int | None = None
    """Free bytes on the data directory's file system."""
    disk_size: int | None = None
    certificate_end: float | None = None
    """When the node's certificate expires, in seconds since the Unix epoch."""
    placement: PlacementStatus | None = None
    """Only the leader of group 0 has a placement status."""
    figures: Mapping[str, Sequence[object]] = field(default_factory=dict)
    """The node's own rows, by the keys of `FIGURES`."""


Labelled: TypeAlias = Mapping[Any, float]
"""A metric's samples, keyed by tuples of label values."""

_SERVER_GAUGES: Sequence[tuple[str, str, Callable[[ServerMetrics], float | None]]] = (
    (
        "serving",
        "1 while clients may use the node: it has caught up and knows a leader.",
        lambda server: server.serving,
    ),
    ("ready", "1 while the node serves and carries its share, as /readyz says.", lambda server: server.ready),
    (
        "spare_voters",
        "Voters that may still fail before some group has no majority; -1 if a group has none. Up to 15 s old.",
        lambda server: None if server.redundancy is None else _spare_voters(server.redundancy),
    ),
    (
        "missing_replicas",
        "Voting replicas in the cluster that do not run, have not caught up or are out of reach. Up to 15 s old.",
        lambda server: None if server.redundancy is None else server.redundancy.missing_replicas,
    ),
    (
        "start_left_seconds",
        "Seconds until the node has read and applied its log, by its speed so far; 0 once it has.",
        lambda server: server.start_left,
    ),
    (
        "log_bytes",
        "Bytes of the log on disk.",
        lambda server: None if server.node is None else server.node.log_bytes,
    ),
    (
        "disk_free_bytes",
        "Free bytes of the file system with the node's data.",
        lambda server: server.disk_free,
    ),
    ("disk_size_bytes", "Size of the file system with the node's data.", lambda server: server.disk_size),
    ("subscribers", "Streams of events that the node serves.", lambda server: server.subscribers),
    (
        "subscribers_limit",
        "Max streams of events; the node rejects any more.",
        lambda server: server.max_subscribers,
    ),
    (
        "front_end_connections",
        "Connections to the front-end port, such as those of Kafka clients.",
        lambda server: server.front_end_connections,
    ),
    ("client_connections", "Connections of clients, at all ports.", lambda server: server.client_connections),
    (
        "client_connections_limit",
        "Max client connections; the node rejects any more.",
        lambda server: server.max_client_connections,
    ),
    (
        "certificate_expiry_timestamp_seconds",
        "When the node's TLS certificate ends, or one of its authorities if earlier, in seconds since the Unix epoch.",
        lambda server: server.certificate_end,
    ),
)

_GROUP_GAUGES: Sequence[tuple[str, str, Callable[[GroupMeasures], float]]] = (
    ("leader", "1 while this node is the leader.", lambda group: group.status.role == "leader"),
    ("watches", "Watchers that wait for a new result of a query.", lambda group: group.counts.watches),
    ("term", "The current term.", lambda group: group.status.term),
    ("first_index", "The first entry that the log still has.", lambda group: group.status.first),
    ("last_index", "The last entry of the log, committed or not.", lambda group: group.status.last),
    ("committed_index", "The last entry known to be committed.", lambda group: group.status.committed),
    (
        "applied_index",
        "The last entry that the state machine has applied.",
        lambda group: group.status.applied,
    ),
    (
        "snapshot_index",
        "The last entry that the newest snapshot covers.",
        lambda group: group.status.snapshot,
    ),
    ("snapshot_bytes", "Bytes of the snapshots on disk.", lambda group: group.snapshots.bytes),
    ("sessions", "Open sessions of clients; the same at all nodes.", lambda group: group.sessions),
    ("timers", "Pending timers of the state machine; the same at all nodes.", lambda group: group.timers),
    (
        "timers_overdue_seconds",
        "For how long the first pending timer has been due, at the leader.",
        lambda group: group.timers_overdue / 1e6,
    ),
    (
        "pending_commands",
        "Commands that this leader has proposed and not applied yet.",
        lambda group: group.proposed,
    ),
    ("pending_queries", "Queries that wait until the state is new enough.", lambda group: group.reads),
)

_GROUP_COUNTERS: Sequence[tuple[str, str, Callable[[GroupMeasures], float]]] = (
    (
        "leader_changes",
        "Terms with a leader that the node has seen begin.",
        lambda group: group.counts.leader_changes,
    ),
    (
        "witnessed_reads",
        "Batches of linearizable queries that this leader has answered without contacting a follower.",
        lambda group: group.counts.witnessed_reads,
    ),
    ("watch_runs", "Runs of watched queries.", lambda group: group.counts.watch_runs),
    ("snapshots", "Snapshots taken.", lambda group: group.snapshots.taken),
    ("snapshot_failures", "Attempts to take a snapshot that failed.", lambda group: group.snapshots.failures),
)

_HANDLER_GAUGES: Sequence[tuple[str, str, Callable[[HandlerStatus], float]]] = (
    ("handler_backlog", "Events that a handler has yet to handle.", lambda status: status.backlog),
    ("handler_lag_seconds", "Age of a handler's oldest unhandled event.", lambda status: status.lag_seconds),
    (
        "handler_failures",
        "Failed attempts at a handler's oldest unhandled event.",
        lambda status: status.failures,
    ),
    (
        "handler_full",
        "1 while a handler's backlog makes its group reject commands.",
        lambda status: status.is_full,
    ),
)

_PLACEMENT_GAUGES: Sequence[tuple[str, str, tuple[str, ...], Callable[[PlacementStatus], Labelled]]] = (
    (
        "placement_paused",
        "1 while an operator has paused the moves of replicas.",
        (),
        lambda status: {(): status.paused},
    ),
    (
        "placement_replicas",
        "Placed replicas on each member.",
        ("member", "zone"),
        lambda status: {(node.name, node.zone): node.replicas for node in status.nodes},
    ),
    (
        "placement_moves",
        "Moves of replicas that are running or planned.",
        ("state",),
        lambda status: {("running",): len(status.moving), ("planned",): len(status.planned)},
    ),
    (
        "placement_stalled_moves",
        "Running moves of replicas that make no progress.",
        (),
        lambda status: {(): sum(move.stalled_seconds > 0 for move in status.moving)},
    ),
    (
        "placement_remaining_bytes",
        "Approximate bytes that the running and planned moves have yet to copy.",
        (),
        lambda status: {(): sum(move.size - move.copied for move in (*status.moving, *status.planned))},
    ),
    (
        "placement_short_groups",
        "Placed groups with fewer running replicas than they should have.",
        (),
        lambda status: {(): len(status.short)},
    ),
)


def families(server: ServerMetrics) -> Iterator[Metric]:
    """Yield all metric families of a server, including those that currently have no samples."""
    yield InfoMetricFamily(
        "raftlog_node", "The node's name, id, cluster, state machine and release.", dict(server.labels)
    )
    # Metrics of the whole server.
    for name, text, of_server in _SERVER_GAUGES:
        value = of_server(server)
        yield _gauge(name, text, (), {} if value is None else {(): value})
    for name, (text, label, values) in server.front_end_gauges.items():
        yield _gauge(name, text, (label,), {(key,): sample for key, sample in values.items()})
    text = "Unexpected exceptions in request handlers, by entrance; the node's log has the tracebacks."
    yield _counter(
        "internal_errors", text, ("entrance",), {(name,): n for name, n in server.internal_errors.items()}
    )
    text = "Attempts to subscribe that the node rejected at its limit of subscribers."
    yield _counter("rejected_subscribers", text, (), {(): server.rejected_subscribers})
    yield _machine_metric(server.node)
    for name, text, label_names, of_placement in _PLACEMENT_GAUGES:
        samples = of_placement(server.placement) if server.placement else {}
        yield _gauge(name, f"{text} Reported by the first state machine's leader.", label_names, samples)
    for figures in FIGURES:
        if figures.gauges is not None:
            yield from _row_metrics(figures.gauges, server.figures.get(figures.key, ()))
    # Metrics of each Raft group, and of the node's calls and queues.
    groups = () if server.node is None else server.node.groups
    for name, text, of_group in _GROUP_GAUGES:
        yield _gauge(name, text, ("group",), {_group_label(group): of_group(group) for group in groups})
    for name, text, of_group in _GROUP_COUNTERS:
        yield _counter(name, text, ("group",), {_group_label(group): of_group(group) for group in groups})
    yield from _handler_metrics(groups)
    yield from _member_metrics(groups, server.connected)
    yield from _call_metrics(server.node)
    yield from _method_metrics(server.node)
    yield from _duration_metrics(groups, server.node)
    yield _queue_metric(groups, server)
    yield _difference_metric(groups)
    yield _gauge(
        "check_skipped",
        "1 while the last attempt at this check gave no verdict; `raftlog status` names the cause.",
        ("check", "group"),
        {
            (check.name, "" if check.group is None else str(check.group)): 1
            for check in (() if server.node is None else server.node.skipped_checks)
        },
    )
    yield from _condition_metrics(server)


def _row_metrics(gauges: Gauges[Any], rows: Sequence[object]) -> Iterator[Metric]:
    for name, text, of_row in gauges.values:
        samples = {
            tuple(label(row) for label in gauges.labels.values()): value
            for row in rows
            if (value := of_row(row)) is not None
        }
        yield _gauge(name, text, tuple(gauges.labels), samples)


def _condition_metrics(server: ServerMetrics) -> Iterator[Metric]:
    raised = {condition.name for condition in server.conditions}
    for label, names in ("problem", list(Problem)), ("notice", list(Notice)):
        # Until the node runs, most conditions have not been checked, so no flag says 0.
        flags = {(name.value,): name in raised for name in names if server.node or name in raised}
        yield _gauge(
            label, f"1 while the node has this {label}; `raftlog status` says more.", (label,), flags
        )


def _spare_voters(redundancy: Redundancy) -> int:
    return -1 if redundancy.spare is None else redundancy.spare


def _machine_metric(node: NodeMeasures | None) -> Metric:
    text = (
        "The name and class of each state machine, by its group. The first state machine has group 0. To name another "
        "series, append `* on (job, instance, group) group_left (name) raftlog_machine_info` to its query."
    )
    family = InfoMetricFamily("raftlog_machine", text, labels=("group", "name", "machine"))
    for machine in () if node is None else node.machines:
        family.add_metric((str(machine.group), machine.name, machine.classes[0]), {})
    return family


def _handler_metrics(groups: Sequence[GroupMeasures]) -> Iterator[Metric]:
    labels = "group", "handler"
    statuses = {(*_group_label(group), status.name): status for group in groups for status in group.handlers}
    for name, text, of_status in _HANDLER_GAUGES:
        yield _gauge(name, text, labels, {key: of_status(status) for key, status in statuses.items()})
    # Only the exception's class: its message could make a new series at every attempt.
    errors = {(*key, status.error.partition(":")[0]): 1 for key, status in statuses.items() if status.error}
    yield _gauge(
        "handler_last_error", "1 for the class of a handler's last exception.", (*labels, "error"), errors
    )


def _difference_metric(groups: Sequence[GroupMeasures]) -> Metric:
    return _counter(
        "state_differences",
        "Differences found between the states of two replicas, by what differs: an attribute, a table, a topic; "
        "or `answers` if the results of commands differ.",
        ("group", "part"),
        {
            (*_group_label(group), part): count
            for group in groups
            for part, count in group.counts.differences.items()
        },
    )


def _member_metrics(groups: Sequence[GroupMeasures], connected: frozenset[NodeId]) -> Iterator[Metric]:
    lag: dict[tuple[str, ...], float] = {}
    full: dict[tuple[str, ...], float] = {}
    offsets: dict[tuple[str, ...], float] = {}
    reached: dict[tuple[str, ...], float] = {}
    quorum: dict[tuple[str, ...], float] = {}
    for group in groups:
        status, names = group.status, _member_labels(group.status.membership)
        for peer in status.peers:
            if peer.id in names:
                lag[*_group_label(group), names[peer.id]] = status.last - peer.match
                full[*_group_label(group), names[peer.id]] = peer.full
        for clock in status.clock_offsets:
            if clock.node in names:
                offsets[*_group_label(group), names[clock.node]] = clock.log_ahead / 1e6
        for node, name in names.items():
            if node != status.node:
                reached[*_group_label(group), name] = node in connected
        quorum[_group_label(group)] = status.membership.quorum.agrees({*connected, status.node}.__contains__)
    labels = "group", "member"
    text = "Entries that a follower has not acknowledged; reported by the leader."
    yield _gauge("follower_lag_entries", text, labels, lag)
    text = "1 while a follower's disk has no space for commands; reported by the leader."
    yield _gauge("follower_disk_full", text, labels, full)
    text = "Log time minus the member's wall clock; reported by the leader."
    yield _gauge("log_time_offset_seconds", text, labels, offsets)
    yield _gauge("member_connected", "1 while this node can send to the member.", labels, reached)
    text = "1 while this node and the members that it can send to are a quorum."
    yield _gauge("quorum_connected", text, ("group",), quorum)


def _call_metrics(node: NodeMeasures | None) -> Iterator[Metric]:
    counts_by_call: dict[str, ResultCounts] = {}
    if node is not None:
        counts_by_call = {"command": node.counts.commands, "query": node.counts.queries}
    outcomes = {
        (call, kind.name.lower()): counts.kinds[kind]
        for call, counts in counts_by_call.items()
        for kind in Kind
    }
    text = "Calls of the node's clients by outcome, such as ok, failed (it did not happen) and unknown (it may have)."
    yield _counter("calls", text, ("call", "outcome"), outcomes)
    refused = {
        (call, reason): count
        for call, counts in counts_by_call.items()
        for reason, count in counts.refused.items()
    }
    text = (
        "Calls with the outcome failed, by reason. Clients retry most of them, so they reveal trouble early. The "
        "reasons are busy, no_leader, not_leader, no_space, no_state (the node cannot serve its state), outdated (a "
        "member is too old for the call), closing, by_leader (the leader rejected a forwarded call) and other."
    )
    yield _counter("refused_calls", text, ("call", "reason"), refused)


def _method_metrics(node: NodeMeasures | None) -> Iterator[Metric]:
    machines = {} if node is None else node.counts.methods
    methods = {(name, method): counts for name in machines for method, counts in machines[name].items()}
    text = (
        "Calls of the node's clients by method: a command from its submission to its result, and a query from its "
        "start to its result, without the wait for a read index. Calls in one batch share the batch's time, and "
        "reruns of watched queries count too. Shards share their state machine's name, and calls of no declared method "
        "have the method `(other)`."
    )
    durations: dict[tuple[str, ...], Histogram] = {key: counts.durations for key, counts in methods.items()}
    yield _histogram("method_duration_seconds", text, ("name", "method"), durations)
    text = (
        "Those calls of `raftlog_method_duration_seconds` whose outcome is not ok, such as error (a declared error), "
        "fault (another exception), failed and unknown."
    )
    errors = {
        (*key, kind.name.lower()): count
        for key, counts in methods.items()
        for kind, count in counts.errors.items()
    }
    yield _counter("method_errors", text, ("name", "method", "outcome"), errors)


def _duration_metrics(groups: Sequence[GroupMeasures], node: NodeMeasures | None) -> Iterator[Metric]:
    yield _histogram(
        "commit_duration_seconds",
        "From a command's proposal until it is committed; reported by the leader.",
        ("group",),
        {_group_label(group): group.counts.commit for group in groups},
    )
    yield _histogram(
        "apply_duration_seconds",
        "From the moment the node has a committed command on disk until it has applied it.",
        ("group",),
        {_group_label(group): group.counts.apply for group in groups},
    )
    text = "Writes to the log, each with its sync."
    yield _histogram("sync_duration_seconds", text, (), {} if node is None else {(): node.syncs})
    yield _gauge(
        "longest_apply_seconds",
        "The longest run of a command of this name in the last one to two minutes, if it took 2 ms or more.",
        ("group", "command"),
        {
            (*_group_label(group), name): micros / 1e6
            for group in groups
            for name, micros in group.longest.items()
        },
    )


def _queue_metric(groups: Sequence[GroupMeasures], server: ServerMetrics) -> Metric:
    sizes: dict[str, int] = {}
    if server.node is not None:
        sizes = {"disk": server.node.unwritten, "peers": server.unsent}
    for group in groups:
        for name, size in group.queues.items():
            sizes[name] = sizes.get(name, 0) + size
    return _gauge(
        "queue_bytes",
        "Bytes that wait: commands to be proposed, forwards for the leader's response, disk to be written, peers to be "
        "sent to other nodes.",
        ("queue",),
        {(name,): size for name, size in sizes.items()},
    )


def _gauge(name: str, text: str, labels: Sequence[str], values: Labelled) -> Metric:
    family = GaugeMetricFamily(f"raftlog_{name}", text, labels=labels)
    for key, value in values.items():
        family.add_metric(key, float(value))
    return family


def _counter(name: str, text: str, labels: Sequence[str], values: Labelled) -> Metric:
    family = CounterMetricFamily(f"raftlog_{name}", text, labels=labels)
    for key, value in values.items():
        family.add_metric(key, float(value))
    return family


def _histogram(
    name: str, text: str, labels: Sequence[str], values: Mapping[tuple[str, ...], Histogram]
) -> Metric:
    family = HistogramMetricFamily(f"raftlog_{name}", text, labels=labels)
    for key, value in values.items():
        buckets = zip((*map(str, BUCKET_BOUNDS), "+Inf"), accumulate(value.counts), strict=True)
        family.add_metric(key, list(buckets), value.sum)
    return family


def _group_label(group: GroupMeasures) -> tuple[str]:
    return (str(group.status.group),)


def _member_labels(membership: Membership) -> Mapping[NodeId, str]:
    """Return a unique label for each member: its name, or its id if the name is missing or duplicated."""
    names = [member.name for member in membership.members]
    return {
        member.id: member.name if member.name and names.count(member.name) == 1 else f"{member.id:016x}"
        for member in membership.members
    }


def metrics_route(measure: Callable[[], Awaitable[ServerMetrics]]) -> Route:
    """Return the route `/metrics`, which calls `measure` on every scrape."""

    async def answer(request: web.Request) -> web.Response:
        registry = CollectorRegistry(auto_describe=False)
        registry.register(_FixedCollector(tuple(families(await measure()))))
        ProcessCollector(registry=registry)
        encode, content_type = choose_encoder(request.headers.get("Accept", ""))
        return web.Response(body=encode(registry), headers={"Content-Type": content_type})

    return Route("GET", "/metrics", AccessRole.READ, answer)


class _FixedCollector(Collector):
    """A Prometheus collector that returns a fixed list of metrics."""

    def __init__(self, metrics: Iterable[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Iterable[Metric]:
        return self._metrics
