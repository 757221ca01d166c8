"""Sizes under which small tables behave like large ones."""

import pytest

from raftlog.machine.atomic import transaction
from raftlog.machine.atomic.records import index_base, record_index, rows


@pytest.fixture(autouse=True)
def _small_buffers(monkeypatch):
    """Let a few dozen rows reach the file, and make calls forget rows."""
    monkeypatch.setattr(rows, "RECORD_BYTES", 200)
    monkeypatch.setattr(rows, "BUFFER_BYTES", 600)
    monkeypatch.setattr(rows, "_BATCH_BYTES", 700)
    monkeypatch.setattr(record_index, "MIN_FILE_BYTES", 2000)
    monkeypatch.setattr(record_index, "MAX_FILE_BYTES", 8000)
    monkeypatch.setattr(index_base, "MIN_RECORDS", 8)
    monkeypatch.setattr(index_base, "FILE_BYTES", 2000)
    monkeypatch.setattr(index_base, "MAX_CHANGES", 20)
    monkeypatch.setattr(transaction, "SWEEP_BYTES", 1000)
    monkeypatch.setattr(rows, "_SAVED_RECORD_BYTES", 180)
