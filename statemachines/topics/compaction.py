"""Compaction by key: of the records with the same key, only the newest stays, and that one not for ever if it deletes.

A pure function from batches to batches. Offsets, and the producers' numbers, stay as they are. When a deletion is first
met, the records that it deletes are removed; only from then on its time runs, so that readers who have seen those
can still learn of it. As in Kafka, that time is kept in the batch itself.

All transactions in the batches have ended. Records of aborted ones replace nothing, and go together with the markers.
"""

from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from hashlib import blake2b
from typing import NamedTuple

from statemachines.topics.batch import HEADER_BYTES, Batch, with_records
from statemachines.topics.codecs import Unreadable, compress, decompress
from statemachines.topics.records import Malformed, Record, records, with_time

MOST_KEYS = 500_000
"""Distinct keys that are looked at in one go. Each takes some 150 bytes."""
_MOST_RECORDS = 500_000
"""Of one batch; no client sends so many."""
_DIGEST = 16
_PIECE = 1 << 20


class Newest(NamedTuple):
    """Where the newest record of each key is, as far as that is known."""

    offsets: dict[bytes, int]
    end: int
    """Up to this offset."""


class Clock(NamedTuple):
    """The time, and how long deletions are kept, in milliseconds."""

    now: int
    kept: int


def find_newest(
    pieces: Iterable[bytes], start: int, most: int = MOST_KEYS, aborted: Container[Batch] = ()
) -> Newest:
    """Look through the batches that are not compacted yet: from `start` on, up to so many keys."""
    found: dict[bytes, int] = {}
    end = start
    for data, batch in whole_batches(pieces):
        with suppress(Unreadable, Malformed):
            has_none = batch.is_marker or batch in aborted
            for record in () if has_none else records(_content(data, batch), batch.records):
                if (offset := batch.offset + record.number) < start or record.key is None:
                    continue
                if len(found) >= most:
                    return Newest(found, offset)
                found[_key_digest(record.key)] = offset
        end = max(end, batch.end)
    return Newest(found, end)


class Compactor:
    """Removes the records that have a newer one of their key, and deletions whose time is over.

    The batches of a partition come in their order, from the first on.
    """

    def __init__(self, known: Newest, clock: Clock, aborted: Container[Batch] = ()) -> None:
        self.horizon = 0
        """When the last deletion that has to wait may go, in milliseconds; 0: none waits."""
        self._known = known
        self._clock = clock
        self._aborted = aborted
        self._seen_all = True
        """No batch so far was unreadable. A deletion after such a one must stay: it may delete what is in there."""

    def run(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """What is left of these batches, in pieces."""
        out = bytearray()
        for data, batch in whole_batches(pieces):
            out += data if batch.offset >= self._known.end else self._compact_batch(data, batch)
            if len(out) >= _PIECE:
                yield bytes(out)
                out.clear()
        yield bytes(out)

    def _compact_batch(self, data: bytes, batch: Batch) -> bytes:
        """What is left of one batch."""
        if batch.is_marker or batch in self._aborted:
            return b""
        try:
            content = _content(data, batch)
            kept = [each for each in records(content, batch.records) if self._keeps(each, batch)]
        except (Unreadable, Malformed):
            self._seen_all = False
            return data
        if not kept:
            return b""
        horizon = self._horizon(kept, batch)
        if horizon is not None and horizon > self._clock.now:
            self.horizon = max(self.horizon, horizon)
        if len(kept) == batch.records and horizon == batch.horizon:
            return data
        base_time = batch.base_time if horizon is None else horizon
        moved = batch.base_time - base_time
        left = b"".join(
            with_time(content, each, each.time + moved) if moved else content[each.start : each.end]
            for each in kept
        )
        latest = batch.base_time + max(each.time for each in kept)
        smaller = batch._replace(base_time=base_time, latest=latest, records=len(kept))
        return with_records(smaller, compress(batch.codec, left), horizon=horizon is not None)

    def _keeps(self, record: Record, batch: Batch) -> bool:
        if record.key is None:  # written before the topic was to be compacted
            return True
        if (
            record.deletes
            and batch.horizon is not None
            and batch.horizon <= self._clock.now
            and self._seen_all
        ):
            return False
        return self._known.offsets.get(_key_digest(record.key), -1) <= batch.offset + record.number

    def _horizon(self, kept: Iterable[Record], batch: Batch) -> int | None:
        """When the deletions in the batch may go; None: there are none, or what they delete may still be there."""
        if not any(each.deletes for each in kept):
            return None
        if batch.horizon is not None or batch.end > self._known.end:
            return batch.horizon
        return self._clock.now + self._clock.kept


def whole_batches(pieces: Iterable[bytes]) -> Iterator[tuple[bytes, Batch]]:
    """The batches in a run of bytes that comes in pieces."""
    rest = b""
    for piece in pieces:
        rest += piece
        at = 0
        while at + HEADER_BYTES <= len(rest) and at + (batch := Batch.read(rest, at)).size <= len(rest):
            yield rest[at : at + batch.size], batch
            at += batch.size
        rest = rest[at:]
    assert not rest, f"{len(rest)} bytes are left after the last batch"


def _content(data: bytes, batch: Batch) -> bytes:
    if batch.records > _MOST_RECORDS:
        raise Unreadable(f"{batch.records:,} records in one batch")
    return decompress(batch.codec, data[HEADER_BYTES:])


def _key_digest(key: bytes) -> bytes:
    """The key, or what stands for a long one and for no other."""
    return key if len(key) < _DIGEST else blake2b(key, digest_size=_DIGEST).digest()
