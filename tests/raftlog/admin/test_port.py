"""Tests how the status of a failed admin request becomes an error."""

from grpc import StatusCode

from raftlog.admin.port import StillExporting, Unreachable, error_for_status


def test_the_words_of_a_0_6_0_node_that_still_exports_become_a_type():
    reason = "it is still exporting the rows of snapshot 7: try again"
    assert type(error_for_status("h1:2", StatusCode.UNAVAILABLE, reason)) is StillExporting
    assert type(error_for_status("h1:2", StatusCode.UNAVAILABLE, "its disk hangs")) is Unreachable
