"""The list of all failpoints: name, place in the code, and the meaning of an error there."""

from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Final

import msgspec

DISK = "the disk fails"
FULL = "the disk is full"
DEFECT = "the node stops, as after a defect"


class Failpoint(msgspec.Struct, frozen=True):
    """One place in the code."""

    name: str
    """Part of the program first, then the moment: `wal.append.before_sync`."""
    where: str
    """The place in one sentence: what has been done there and what has not."""
    error: str = DISK
    """The effect of the action `error` there."""
    waits: bool = True
    """A delay holds up what awaits this step only. Otherwise it holds up the whole process: nothing runs meanwhile."""
    command: bool = False
    """Only a command of an operator reaches it, no node does."""


_BEFORE_BATCHES = """
identity.before_write: Before the identity file is rewritten.
identity.before_rename: The new identity file is synced under a temporary name.
identity.before_names_sync: The new identity file is renamed; a power failure may undo this.
identity.after_names_sync: The new identity file is durable; the caller has no answer yet.
leftovers.before_remove: Before an incomplete file of an earlier crash is removed.
leftovers.before_names_sync: Incomplete files are removed; a power failure may undo this.
bootstrap.before_allocate: A waiting node has received its cluster; nothing is written.
bootstrap.before_write: The first segment is allocated and empty.
bootstrap.before_rename: The first segment is synced under a temporary name.
bootstrap.before_names_sync: The first segment is renamed; a power failure may undo this.
bootstrap.before_identity: The log exists, and the identity file still says that the node waits.
bootstrap.before_answer: The node is a member, durably; no answer has been sent.
ahead.before_allocate: Before the next segment is made, in the background.
ahead.before_write: The next segment is allocated and has no header.
ahead.before_rename: The next segment is synced under a temporary name.
ahead.before_names_sync: The next segment is renamed; a power failure may undo this.
ahead.before_ready: The next segment is durable; the log does not use it yet.
recovery.before_read: Before a starting node reads the log.
recovery.before_rewrite: The end of the log is known, and not yet durable.
recovery.before_zeros: The end of the log is durable; before a torn write in a later segment is overwritten.
recovery.before_answer: The log is recovered; the node has not started.
quarantine.before_allocate: A starting node has found damage that can be repaired; nothing is changed.
quarantine.before_write: The repair segment is allocated and empty.
quarantine.before_rename: The repair segment is synced under a temporary name.
quarantine.before_names_sync: The repair segment is renamed; a power failure may undo this.
quarantine.before_set_aside: Before a segment that is no longer in the log is renamed to *.bad.
quarantine.before_set_aside_sync: Such segments are renamed; a power failure may undo this.
"""
_BATCH_KINDS = {
    "append": "Entries or a hard state, within a segment",
    "truncate": "The record that lets the log begin later, with entries or not, within a segment",
    "seal": "A full segment's closing batch",
    "roll": "A new segment's opening batch, which carries the append that did not fit",
    "mark": "The mark that the last batch of an idle log is synced",
}
_MOMENTS = {
    "before_write": "before the write.",
    "before_sync": "written, not synced. Exists only while a rule names it; otherwise both are one step.",
    "after_sync": "durable; not yet reported to the log.",
}
_AFTER_BATCHES = """
wal.roll.before_segment: An append needs a new segment.
wal.read.before_read: Before entries are read from disk, to be sent or applied.
wal.read.before_answer: Entries are read and checked; the caller does not have them yet.
purge.before_remove: Before a segment that is no longer needed is removed.
purge.before_names_sync: Segments are removed; a power failure may undo this.
wal.shutdown.before_mark: The log is being closed and not yet marked as closed.
wal.shutdown.after_mark: The log is marked as closed; the process still runs.
snapshot.part.before_allocate: Before a part of a snapshot, taken or received, is written.
snapshot.part.before_write: The same place, where the disk may fail.
snapshot.part.after_sync: A part is synced; its name is not, and there is no manifest.
snapshot.shared.before_rename: A file that snapshots share is synced under a temporary name.
snapshot.shared.before_remove: Before shared files that no snapshot lists are removed.
snapshot.before_parts_sync: Every part is synced; some of their names are not.
snapshot.before_allocate: Every part is durable; there is no manifest.
snapshot.before_write: The manifest is allocated and empty.
snapshot.before_rename: The manifest is synced under a temporary name.
snapshot.before_names_sync: The manifest is renamed; a power failure may undo this.
snapshot.after_names_sync: The snapshot is durable; not yet reported to the node.
snapshot.drop.before_manifest: Before an old or incomplete snapshot is removed.
snapshot.drop.before_parts: Its manifest is removed, durably; its parts still exist.
snapshot.leftovers.before_remove: A starting node has found parts without a manifest.
snapshot.quarantine.before_rename: Before a file of a damaged snapshot is renamed to *.bad.
snapshot.quarantine.before_names_sync: A damaged snapshot is renamed; a power failure may undo this.
events.before_allocate: Events need a new file; all earlier ones are synced.
events.before_head: The next file of events is allocated and empty.
events.before_write: Before events are written; they are only in memory.
events.after_write: Events are written, not synced; not yet reported to the stream.
events.before_sync: Before events are synced, for a snapshot or a new file.
events.before_names_sync: Events are synced; the names of their files are not.
events.before_remove: Before a file of events is removed, the oldest or all.
events.clear.before_names_sync: A stream is removed; a power failure may undo this.
writer.before_append: Before gathered writes are passed to the log as one.
writer.after_append: The write is durable; no message has left, and no core knows it.
writer.before_retry: The disk is full; before the node tries again.
writer.before_deliver: Before the core learns what is durable.
replica.before_acknowledge: Votes or acknowledgements are synced; none has left.
replica.before_storage_done: Acknowledgements have left; the node's own core does not know of the sync.
replica.before_step: Before the core processes messages of other nodes.
replica.before_propose: Before a leader makes an entry of commands.
replica.after_propose: The entry is in the core's log; nothing is sent or written.
replica.before_perform: The core has returned its output; nothing is sent or written.
replica.before_submit: Messages that need no sync have left; the write is not queued.
loads.before_read: Before entries for a lagging follower are read from disk.
loads.before_answer: They are read; the core does not have them yet.
applying.before_read: Before committed entries are read from disk.
applying.before_feed: They are read; the machine does not have them yet.
applying.before_entry: Before a committed entry is applied.
applying.before_report: An entry is applied; the core does not know it yet.
applying.before_answer: An entry is applied; its callers have no answers yet.
applying.before_rebuild: Before the state of a machine that had stopped is rebuilt.
reads.before_ask: Before linearizable reads request a read index.
reads.before_release: The read index is known; the reads are still waiting for it.
reads.before_answer: Before reads whose index is applied are answered.
forwards.before_send: Before commands are forwarded to the leader.
forwards.after_send: They are sent; the node has not recorded it.
forwards.before_take: Before the leader processes forwarded commands.
forwards.before_reply: The outcome of forwarded commands is known and not sent.
forwards.before_answer: The leader's answers have arrived; the callers do not have them.
node.before_first_pump: The log is recovered; the node has sent and received nothing.
node.before_receive: A frame has arrived from another node.
node.before_send: Before a frame is passed to the network.
node.before_drain: The node is asked to stop; calls are under way.
node.before_log_close: A stopping node has finished its writes; the log is open.
backup.before_write: The file of a backup exists, empty and under a temporary name.
backup.before_sync: The whole backup is written and not synced.
backup.before_rename: The backup is synced under a temporary name.
backup.before_names_sync: The backup is renamed; a power failure may undo this.
backup.after_names_sync: The backup is durable; the command has not reported it.
restore.begin.before_allocate: Before anything is written to an empty directory.
restore.begin.before_names_sync: The directory is marked as incomplete; a power failure may undo this.
restore.finish.before_allocate: All parts are synced; the file `restored` is not written.
restore.finish.before_rename: The file `restored` is synced under a temporary name.
restore.finish.before_names_sync: The file `restored` is renamed; a power failure may undo this.
restore.finish.before_ready: Everything is written; the directory is still marked as incomplete.
restore.finish.before_ready_sync: That mark is removed; a power failure may undo this.
restore.give_up.before_remove: Before a directory is emptied after an error.
"""
_ERRORS = {
    DEFECT: """
        writer.before_deliver replica.before_acknowledge replica.before_storage_done
        replica.after_propose replica.before_perform replica.before_submit applying.before_report
        applying.before_rebuild reads.before_ask reads.before_answer forwards.after_send
        node.before_first_pump node.before_drain node.before_log_close
    """,
    "these messages are lost, as a network may lose them": "replica.before_step",
    "they are refused as busy": "replica.before_propose",
    "applying stops on this node, which tries again from the start of the log": "applying.before_entry",
    "the outcome is unknown to them": "applying.before_answer",
    "they are refused": "reads.before_release",
    "the leader cannot be reached": "forwards.before_send",
    "it is lost, as a network may lose it": """
        forwards.before_take forwards.before_reply forwards.before_answer node.before_receive
    """,
    "it is dropped, as from a full queue": "node.before_send",
    "the file cannot be written": """
        backup.before_write backup.before_sync backup.before_rename backup.before_names_sync
        backup.after_names_sync
    """,
}
"""What an error does where it is no error of the disk."""
_DELAYABLE = ["node.before_first_pump", "node.before_drain", "node.before_log_close"]
"""Those of them that a delay does not stall."""


def _places() -> Iterator[tuple[str, str]]:
    """Name and place of each, in the order of the table."""
    yield from _parse_rows(_BEFORE_BATCHES)
    for batch, what in _BATCH_KINDS.items():
        for moment, state in _MOMENTS.items():
            yield f"wal.{batch}.{moment}", f"{what}: {state}"
    yield from _parse_rows(_AFTER_BATCHES)


def _parse_rows(text: str) -> Iterator[tuple[str, str]]:
    """One a line; an indented line continues the one before."""
    for row in text.strip().replace("\n    ", " ").splitlines():
        name, _, where = row.partition(": ")
        yield name, where


def _make_failpoints() -> Iterator[Failpoint]:
    errors = {name: error for error, names in _ERRORS.items() for name in names.split()}
    for name, where in _places():
        is_full = name.endswith(".before_allocate") or name == "wal.roll.before_segment"
        error = errors.get(name, FULL if is_full else DISK)
        waits = name not in errors or name in _DELAYABLE
        yield Failpoint(name, where, error, waits, name.startswith(("backup.", "restore.")))


ALL: Final[Mapping[str, Failpoint]] = MappingProxyType({point.name: point for point in _make_failpoints()})
"""Every failpoint by name, in the order of the table in `raftlog docs failpoints`."""
