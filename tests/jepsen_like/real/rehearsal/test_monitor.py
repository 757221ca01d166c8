"""Defects are recognized in logs and metrics."""

from pathlib import Path

import pytest

from jepsen_like.real.rehearsal.monitor import LogReader, internal_errors


@pytest.mark.parametrize(
    "line",
    [
        'level=error event="Error handling request" exception="Traceback (most recent call last):\\n  File"',
        'level=error event="internal error" entrance=http',
        "Fatal Python error: Segmentation fault",
        'level=error event="Task exception was never retrieved"',
        "2026/01/01 12:00:00 [alert] 7#7: worker process 8 exited on signal 11",
    ],
)
def test_a_defect_is_found_once_even_if_its_line_arrives_in_parts(tmp_path: Path, line: str) -> None:
    reader = LogReader(path := tmp_path / "n1.log")
    assert reader.next_defect() is None
    ordinary = 'level=info event="role: leader"\n[error] 8#8: connect() failed (111: Connection refused)\n'
    path.write_text(ordinary + line[:10])
    assert reader.next_defect() is None
    path.write_text(f"{ordinary}{line}\n")
    assert reader.next_defect() == f"{line}\n"
    assert reader.next_defect() is None


def test_only_internal_errors_that_happened_are_reported() -> None:
    metrics = (
        "# TYPE raftlog_internal_errors_total counter\n"
        'raftlog_internal_errors_total{entrance="http"} 0.0\n'
        'raftlog_internal_errors_total{entrance="stream"} 2.0\n'
        'raftlog_internal_errors_created{entrance="stream"} 1.7e+09\n'
    )
    assert internal_errors(metrics) == ['raftlog_internal_errors_total{entrance="stream"} 2.0']
