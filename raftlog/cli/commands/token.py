"""`raftlog token`: generates a client token and its entry for the access list."""

import secrets

import click

from raftlog.cli.invocation import Invocation, json_option
from raftlog.server.access import fingerprint

_PREFIX = "raftlog_"
"""The prefix of every token, which distinguishes a token from its hash and lets secret scanners recognise it."""
_BYTES = 32


@click.command("token")
@json_option
@click.pass_obj
def command(invocation: Invocation) -> None:
    """Generate a token that identifies a client without a certificate.

    The client reads the token from RAFTLOG_TOKEN. The access list (`raftlog serve --access`) holds only the token's
    SHA-256, under the client's role. This command stores nothing.

    A client's session and idempotency keys belong to its token or, without a token, to the names in its
    certificate. Only an administrator can use another caller's session, and a running client whose names change
    loses its session.
    """
    token = _PREFIX + secrets.token_urlsafe(_BYTES)
    listed = f"sha256:{fingerprint(token)}"
    invocation.report(
        {"token": token, "listed": listed},
        "For the client, and nobody else:",
        f"export RAFTLOG_TOKEN={token}",
        "",
        "For the access list, below [read], [write] or [admin]:",
        f'tokens = ["{listed}"]',
    )
