"""Faults of what copies data out of a group: archives and links."""

from typing import Literal, TypeAlias

from jepsen_like.faults.base import Fault, Span


class StoreTrouble(Fault, frozen=True, kw_only=True):
    """A period in which the archive's object store misbehaves.

    - `down`: every request fails.
    - `full`: a new file fits only after another file was removed.
    - `slow`: requests take up to a second.
    - `lost-replies`: some writes and removals take effect but are reported as failed.
    - `conflicts`: some writes are rejected with S3's status 409.
    """

    how: Literal["down", "full", "slow", "lost-replies", "conflicts"]
    span: Span

    text = "the archive's store: {how}"


class LoseArchive(Fault, frozen=True, kw_only=True):
    """The archive's store loses data: `all` files, the `identity` file, one `file`, or the end of one file (`damage`).

    `place` selects the file, as a fraction of all files.
    """

    how: Literal["all", "identity", "file", "damage"]
    place: float = 0.0

    text = "the archive's store loses data: {how}"


class RestartArchiver(Fault, frozen=True, kw_only=True):
    """An archiver is killed and starts again after `down`.

    With `new_key`, all archivers of an encrypted archive are restarted with a new public key.
    """

    number: int
    down: Span
    new_key: bool = False

    @property
    def text(self) -> str:
        return "restart all archivers with a new key" if self.new_key else "kill archiver {number}"


class ArchiveOnce(Fault, frozen=True, kw_only=True):
    """An operator runs `raftlog archive --once`, whether or not other archivers run."""

    text = "archive --once"


class CloneCluster(Fault, frozen=True, kw_only=True):
    """The disks of all nodes are copied, and the copies run as a second cluster on a separate network.

    The clone receives its own writes, and later starts an archiver on the store of the original cluster.
    """

    text = "the cluster is cloned"


TableChange: TypeAlias = Literal[
    "wider-key", "narrower-key", "text-key", "no-key", "add-column", "recreate", "empty", "relink"
]
"""The kind of a change to the linked table.

- wider-key, narrower-key, text-key, no-key: the table is rebuilt with another primary key.
- recreate: the table is dropped, and created again with half of its rows.
- empty: all rows are deleted.
- relink: the link from the table to the topic is removed and added again.
"""


class ChangeTable(Fault, frozen=True, kw_only=True):
    """An operator changes the linked table, and retries until the change is acknowledged or the faults are over."""

    how: TableChange

    text = "change the linked table: {how}"


ArchiveFault: TypeAlias = StoreTrouble | LoseArchive | RestartArchiver | ArchiveOnce | CloneCluster
