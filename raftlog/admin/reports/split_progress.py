"""The figures about running splits, for `raftlog status`, the console and the metrics."""

from collections.abc import Iterable, Iterator

from raftlog.admin.codec import SPLIT_STATUS, StatusReply
from raftlog.admin.reports.figures import Figures, Gauges
from raftlog.admin.values import SplitStatus


def _running(answers: Iterable[object]) -> list[SplitStatus]:
    """Return the unfinished splits, according to the node with the newest group list."""
    replies = (answer for answer in answers if isinstance(answer, StatusReply))
    newest = max(replies, key=lambda reply: reply.list_changes, default=StatusReply())
    return [SPLIT_STATUS.read(split) for split in newest.splits if split.state == "running"]


def _warnings(splits: Iterable[SplitStatus]) -> Iterator[str]:
    for split in splits:
        if split.problem:
            yield f"the split of {split.name} waits: {split.problem} (`raftlog docs splitting`)"


SPLITS = Figures[SplitStatus](
    key="splits",
    collect=_running,
    describe=lambda splits: (split.progress for split in splits),
    warn=_warnings,
    gauges=Gauges[SplitStatus](
        labels={"name": lambda split: split.name},
        values=(
            (
                "split_remaining_parents",
                "Parents that a running split has yet to divide.",
                lambda split: split.parents - split.done if split.state == "running" else None,
            ),
            (
                "split_stalled",
                "1 while a split waits because of a problem; `raftlog status` says more.",
                lambda split: bool(split.problem) if split.state == "running" else None,
            ),
        ),
    ),
)
