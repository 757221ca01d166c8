"""`raftlog topics spread`, which adds record groups to a running cluster."""

import time
from collections.abc import Callable

import click

from raftlog import Invocation
from statemachines.topics.machine import Topics
from statemachines.topics.record_group import RecordGroup

_POLL_SECONDS = 0.1


@click.command()
@click.option(
    "--shards",
    type=click.IntRange(min=1),
    required=True,
    help="Total number of record groups. It can only grow.",
)
@click.option(
    "--replicas",
    type=click.IntRange(1, 99),
    help="Store each record group on this many nodes.  [default: as the existing record groups, or 3]",
)
@click.pass_obj
def spread(raftlog: Invocation, shards: int, replicas: int | None) -> None:
    """Spread the partitions of new topics over several Raft groups, each with its own leader and nodes.

    Existing topics stay where they are, and record groups cannot be removed again. Every node must serve Kafka
    clients. The command needs the admin role, and repeating it changes nothing.

    Repeat it with more --shards to add groups for later partitions. The topics state machine must be on all nodes. A
    topic's replication.factor cannot exceed --replicas, and with fewer than 3 replicas, one broken network link can
    stop a group's partitions.

    The topics state machine passes its decisions to the record groups as instructions. `raftlog status` shows the age
    of undelivered instructions, which is normally below a second. If that age grows, a record group lacks a majority.
    Transactions that include its partitions then wait, and so do consumers that fetch their committed offsets.

    In an archive, each record group has its own log, such as `topics.2`. Listing, leaving out and forgetting `topics`
    include these logs, but queries, searches and replays use a record group only if you name it. A restore moves each
    group to the nearest state that matches `topics`, unless its moment names a command of that group. --without
    cannot bring back records that a group has deleted.

    Exit code 1: nothing was changed; 3: the groups do not all serve yet, so repeat the command.
    """
    with raftlog.connect(Topics) as client:
        members = raftlog.member_names()

        def nodes_without_broker() -> list[str]:
            brokers = {broker.node for broker in client.call(Topics.brokers)}
            return sorted(name for node, name in members.items() if node not in brokers)

        def groups_without_leader() -> list[str]:
            led = {log for log, view in client.call(Topics.record_groups).items() if view.leader.term}
            return [str(log) for log in range(1, shards + 1) if log not in led]

        # Any node may come to lead a record group, and only the leader serves the group's partitions.
        if nodes := _wait_until_empty(raftlog, "checking the nodes", nodes_without_broker):
            raise raftlog.refuse(
                f"every node must serve Kafka clients for these topics: start {', '.join(nodes)} with --front-end or "
                "--machine-front-end; nothing was changed"
            )
        with raftlog.spinner("adding the record groups"):
            name = raftlog.attach_groups(Topics, RecordGroup, shards, replicas=replicas or 0)
        if late := _wait_until_empty(raftlog, "waiting for the groups' leaders", groups_without_leader):
            raise raftlog.unfinished(
                f"the record groups are added, but no leader has announced {len(late):,} of them, such as "
                f"{name}.{late[0]}: check `raftlog status`, and that every node runs with --front-end. Then repeat "
                "the command"
            )
    raftlog.answer(
        {"name": name, "shards": shards},
        f"{name} stores new topics in {shards:,} record group{'s' * (shards > 1)}",
    )


def _wait_until_empty(raftlog: Invocation, activity: str, find_missing: Callable[[], list[str]]) -> list[str]:
    """Poll until nothing is missing or `--timeout` expires, and return what is still missing."""
    deadline = time.monotonic() + raftlog.timeout
    with raftlog.spinner(activity):
        while (missing := find_missing()) and time.monotonic() < deadline:
            time.sleep(_POLL_SECONDS)
    return missing
