"""The disturbances of a rehearsal. To add a disturbance, write a function and list it in `DISTURBANCES`.

- `operations`: certificate renewals, rolling restarts, deployments, splits and an archiver's odd report.
- `connections`: storms, and connections that break.
- `malformed`: malformed requests on every port. `oversized` has the requests that exceed a limit.
- `wire`: a TLS connection that can break at any byte. `requests` has valid requests as bytes.
"""

import math
from collections.abc import Awaitable, Callable, Mapping
from random import Random
from typing import NamedTuple

from jepsen_like.real.rehearsal.deployment import Deployment
from jepsen_like.real.rehearsal.disturbances import connections, malformed, operations, oversized


class Lane(NamedTuple):
    """A sequence of disturbances. Lanes run concurrently, so that a storm can meet a renewal or a restart."""

    name: str
    pause: float
    """The seconds between two rounds."""
    periods: tuple[tuple[float, float], ...] = ((0, 1),)
    """When rounds may begin, as fractions of the run's duration."""


class Disturbance(NamedTuple):
    """Something that happens to a production cluster, and must not harm the cluster."""

    run: Callable[[Deployment, Random], Awaitable[int]]
    """Runs one bounded round, and returns how many of its actions reached the deployment. Raises `Violation`.

    Any node may be restarted during a round. A round must not change data that a load checks.
    """
    lane: Lane


TRAFFIC = Lane("traffic", pause=1.5)
RENEWALS = Lane("renewals", pause=5)
# A restart resets a process's resources, so the middle of the run has no restart and shows leaks.
RESTARTS = Lane("restarts", pause=30, periods=((0.05, 0.15), (0.85, 0.95)))
# New shards need resources too, so splits meet the restarts.
SPLITS = Lane("splits", pause=math.inf, periods=RESTARTS.periods)
LANES = (TRAFFIC, RENEWALS, RESTARTS, SPLITS)

DISTURBANCES: Mapping[str, Disturbance] = {
    "connection-storm": Disturbance(connections.storm, TRAFFIC),
    "broken-connections": Disturbance(connections.break_connections, TRAFFIC),
    "corrupt-upload": Disturbance(connections.corrupt_uploads, TRAFFIC),
    "broken-fetch": Disturbance(connections.break_fetches, TRAFFIC),
    "broken-event-stream": Disturbance(connections.break_event_streams, TRAFFIC),
    "malformed-bytes": Disturbance(malformed.send_bytes, TRAFFIC),
    "malformed-http": Disturbance(malformed.send_http, TRAFFIC),
    "malformed-grpc": Disturbance(malformed.send_grpc, TRAFFIC),
    "malformed-direct": Disturbance(malformed.send_direct, TRAFFIC),
    "malformed-kafka": Disturbance(malformed.send_kafka, TRAFFIC),
    "call-numbers": Disturbance(malformed.wrap_call_numbers, TRAFFIC),
    "oversized-requests": Disturbance(oversized.send_requests, TRAFFIC),
    "oversized-command": Disturbance(oversized.send_command, TRAFFIC),
    "oversized-json": Disturbance(oversized.send_json, TRAFFIC),
    "archive-gap": Disturbance(operations.report_archive_gap, TRAFFIC),
    "certificate-renewal": Disturbance(operations.renew_certificates, RENEWALS),
    "rolling-restart": Disturbance(operations.restart_nodes, RESTARTS),
    "new-code": Disturbance(operations.deploy_code, RESTARTS),
    "split": Disturbance(operations.split_shards, SPLITS),
}
