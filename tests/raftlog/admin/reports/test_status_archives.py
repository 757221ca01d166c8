"""What operators are told about an archive's health."""

from raftlog.admin import StatusReply
from raftlog.admin.reports.status import cluster_warnings
from raftlog.cli.commands.status import as_document
from raftlog.util.timestamps import time_text

HOUR = 3_600_000_000


def answers(**fields) -> dict[str, StatusReply]:
    return {
        "n1:1": StatusReply(name="n1", archives=[{"place": "/a", "host": "h", "lag_seconds": 1, **fields}])
    }


def test_an_archive_that_is_up_to_date_but_unconfirmed_is_a_problem() -> None:
    assert list(cluster_warnings(answers(confirmed_seconds=50))) == []
    assert list(cluster_warnings(answers(confirmed_seconds=2000))) == [
        "archive /a: 1.0 s behind, confirmed 2,000 s ago, written from h"
    ]
    assert as_document(answers())["archives"][0]["confirmed_seconds"] is None


def test_gaps_are_named_with_their_times() -> None:
    found = answers(
        gaps=[{"machine": "kv", "start": hour * HOUR, "end": (hour + 1) * HOUR} for hour in (2, 4, 6, 8)]
    )
    start, end, said = time_text(8 * HOUR), time_text(9 * HOUR), list(cluster_warnings(found))
    assert (len(said), said[-1]) == (4, f"archive /a has a gap: kv cannot be restored from {start} to {end}")
    assert as_document(found)["archives"][0]["gaps"][3] == {
        "machine": "kv",
        "group": 0,
        "from": start,
        "until": end,
    }
