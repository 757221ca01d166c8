"""The location of the sample archive in format 1, which every release must be able to read."""

from tests.support import ROOT

SAMPLE_ARCHIVE = ROOT / "tests/raftlog/recovery/archive/format-1"
