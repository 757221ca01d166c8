"""gRPC options for servers and channels: message sizes, keepalive, reconnect backoff and exclusive ports."""

import grpc.aio

from raftlog.transport.limits import TransportLimits
from raftlog.transport.tls_grpc import HANDSHAKE_SECONDS
from raftlog.transport.tls_reload import OutgoingTls
from raftlog.util.process.fork_safety import check_grpc

_KEEPALIVE_MS = 5_000
_KEEPALIVE_TIMEOUT_MS = 2_500
_PING_TIMEOUT_MS = 5_000
_CLIENT_KEEPALIVE_MS = 20_000
_BUFFERED_KEEPALIVES = 6
"""The ping timeout in keepalive intervals. On a slow link, a ping waits behind the data that tunnels buffer."""
_CONNECT_TIMEOUT_MS = 1_000
_RECONNECT_MS = 250
_RESOLVE_MS = 1_000
_MAX_STREAMS = 1_024
_IDLE_MS = 600_000


def server_options(limits: TransportLimits, *, connections: int | None = None) -> list[tuple[str, int]]:
    """Return the options for `grpc.aio.server`, which limit message sizes, streams and idle connections.

    `connections` is the max number of connections. gRPC closes further connections at once, without giving a reason.
    """
    return [
        *_sizes(limits),
        *([] if connections is None else [("grpc.max_allowed_incoming_connections", connections)]),
        # Otherwise a second server on the same port would start without an error and take half of the connections.
        ("grpc.so_reuseport", 0),
        # By default a server treats our channels' pings as abuse and closes the connection (ENHANCE_YOUR_CALM).
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.min_ping_interval_without_data_ms", 1_000),
        ("grpc.http2.max_ping_strikes", 0),
        ("grpc.max_concurrent_streams", _MAX_STREAMS),
        # A client whose host has vanished keeps its streams and its subscriber slot until TCP fails to deliver a ping
        # or, if only its process is frozen, until the ping times out. By default the first ping comes after two hours.
        ("grpc.keepalive_time_ms", _CLIENT_KEEPALIVE_MS),
        ("grpc.keepalive_timeout_ms", _CLIENT_KEEPALIVE_MS // 2),
        ("grpc.http2.ping_timeout_ms", _BUFFERED_KEEPALIVES * _CLIENT_KEEPALIVE_MS),
        ("grpc.http2.max_pings_without_data", 0),
        # Idle connections and unfinished handshakes count against the connection limit.
        ("grpc.max_connection_idle_ms", _IDLE_MS),
        ("grpc.server_handshake_timeout_ms", HANDSHAKE_SECONDS * 1_000),
    ]


def channel_options(limits: TransportLimits) -> list[tuple[str, int]]:
    """Return the options for a channel to a node.

    Each channel gets its own TCP connection, and reconnects to a restarted node within a second.
    """
    return [
        *_sizes(limits),
        ("grpc.use_local_subchannel_pool", 1),
        ("grpc.initial_reconnect_backoff_ms", _RECONNECT_MS),
        ("grpc.max_reconnect_backoff_ms", _RECONNECT_MS),
        # Despite its name, this option is also the timeout of one connection attempt.
        ("grpc.min_reconnect_backoff_ms", _CONNECT_TIMEOUT_MS),
        # gRPC resolves a name again after a failed connection, but by default only every 30 s. A container that
        # restarts with a new IP address would be unreachable for that long.
        ("grpc.dns_min_time_between_resolutions_ms", _RESOLVE_MS),
        # Keepalive also sets TCP_USER_TIMEOUT, so a partition ends the connection. Otherwise the data would wait in
        # the kernel for a retransmission that may come minutes after the partition has healed.
        ("grpc.keepalive_time_ms", _KEEPALIVE_MS),
        ("grpc.keepalive_timeout_ms", _KEEPALIVE_TIMEOUT_MS),
        ("grpc.keepalive_permit_without_calls", 0),
        # Behind a proxy that keeps accepting data, only an unanswered ping reveals a partition. The default timeout
        # is a minute.
        ("grpc.http2.ping_timeout_ms", _PING_TIMEOUT_MS),
        ("grpc.http2.max_pings_without_data", 0),
        # Every caller retries by itself. gRPC's transparent retries have no limit, and if a server stops just as a
        # channel connects, they can loop until the call is cancelled, at 300 MB of memory a second.
        ("grpc.enable_retries", 0),
        # Always dial nodes directly, and ignore proxy settings in the environment.
        ("grpc.enable_http_proxy", 0),
    ]


def open_channel(
    address: str,
    tls: OutgoingTls | None,
    limits: TransportLimits,
    *,
    receives_data: bool = True,
    is_watched: bool = False,
) -> grpc.aio.Channel:
    """Create a gRPC channel to `host:port`. The channel connects on first use.

    Set `receives_data` to False if all responses are tiny. gRPC then sends no pings to tune its receive window.
    Set `is_watched` if the caller notices silence by itself. The short timeouts of gRPC's pings would end a slow
    transfer that makes progress.

    Raises:
        BadTlsFiles: a TLS file is missing or invalid.
        RuntimeError: gRPC is not usable in this process, for example after a fork.
    """
    check_grpc()
    values = dict(channel_options(limits))
    if is_watched:
        values["grpc.keepalive_timeout_ms"] = values["grpc.http2.ping_timeout_ms"] = (
            _BUFFERED_KEEPALIVES * _CLIENT_KEEPALIVE_MS
        )
    options: list[tuple[str, int | str]] = [*values.items()]
    if not receives_data:
        options.append(("grpc.http2.bdp_probe", 0))
    if tls is None:
        return grpc.aio.insecure_channel(address, options=options)
    return grpc.aio.secure_channel(address, tls.credentials(), options=[*options, *tls.options])


def _sizes(limits: TransportLimits) -> list[tuple[str, int]]:
    return [
        ("grpc.max_receive_message_length", limits.message_bytes),
        ("grpc.max_send_message_length", limits.message_bytes),
    ]
