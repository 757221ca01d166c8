"""Rewording gRPC's error texts for people; the originals are those of grpcio 1.85."""

import pytest

from raftlog.transport.grpc_errors import fit_details, simplify_details

LAST = "failed to connect to all addresses; last error: "


@pytest.mark.parametrize(
    "details, message",
    [
        (None, ""),
        ("node 3 is closing", "node 3 is closing"),
        (
            "call host does not match SSL server name",
            "its certificate does not list this host as a subject alternative name",
        ),
        (
            LAST + "UNKNOWN: ipv4:127.0.0.1:1: Cannot check peer: missing selected ALPN property.",
            "this port does not speak gRPC, so it may be a node's HTTP port",
        ),
        (
            LAST + "UNKNOWN: ipv4:127.0.0.1:1: Failed to connect to remote host: Connection refused",
            "Connection refused",
        ),
        (
            LAST + "UNAVAILABLE: ipv6:%5B::1%5D:7601: Socket closed",
            "it closed the connection (it may have too many, or want TLS, no TLS, or a certificate of its authority)",
        ),
        (
            "errors resolving x:1: [field:hostname lookup error:address lookup failed for x:1: Domain name not found]",
            "its name is not known (Domain name not found)",
        ),
        (
            LAST
            + "UNKNOWN: ipv4:127.0.0.1:7601: Tls handshake failed (TSI_PROTOCOL_FAILURE): SSL_ERROR_SSL: "
            "error:1000007d:SSL routines:OPENSSL_internal:CERTIFICATE_VERIFY_FAILED: unable to get local issuer "
            "certificate: OK",
            "the TLS handshake failed (CERTIFICATE_VERIFY_FAILED: unable to get local issuer certificate)",
        ),
        (LAST + "a wording of tomorrow", LAST + "a wording of tomorrow"),
    ],
)
def test_grpc_errors_are_reworded_for_people(details: str | None, message: str) -> None:
    assert simplify_details(details) == message


def test_details_are_shortened_only_if_they_do_not_fit():
    assert fit_details("a" * 7_000) == "a" * 7_000
    assert fit_details("caf\u00e9 \udcff") == "caf\u00e9 \\udcff"
    shortened = fit_details("no key " + "%" * 7_000 + " here")
    assert shortened.startswith("no key %")
    assert shortened.endswith("% here")
    assert 3 * len(shortened) < 7_000
