"""The value of `--accept-code` by which an operator approves particular losses of one code.

The value is the code's `id_of_all_hosts`, followed by a digest of each loss. So it stays valid when one of those losses
disappears, or occurs only in some shards, and it approves neither a further loss nor the same loss in other code.
"""

from collections.abc import Iterable
from typing import Final

from xxhash import xxh32_hexdigest

from raftlog.core.deployment import Code

type Approved = frozenset[str]
"""Losses, each as its `digest_of_loss`."""

_DIGITS: Final = 8


def digest_of_loss(kind: str, place: str) -> str:
    """Identify the losses of one kind at a place such as `Shop.items[].price`, whatever values they affect."""
    return xxh32_hexdigest(f"{kind} {place}".encode(errors="surrogatepass"))


def approval_id(code: Code, losses: Approved) -> str:
    """Return the value of `--accept-code` that approves these losses of a code."""
    return code.id_of_all_hosts + "".join(sorted(losses))


def approved_by(values: Iterable[str], code: Code) -> Approved:
    """Return the losses of a code that some values of `--accept-code` approve."""
    prefix = code.id_of_all_hosts
    return frozenset(
        value[start : start + _DIGITS]
        for value in values
        if value.startswith(prefix)
        for start in range(len(prefix), len(value), _DIGITS)
    )
