"""Tests how the status of a failed admin request becomes an error."""

from grpc import StatusCode

from raftlog.admin.port import Forbidden, StillExporting, Unreachable, error_for_status
from raftlog.transport.grpc_errors import simplify_details


def test_the_words_of_a_0_6_0_node_that_still_exports_become_a_type():
    reason = "it is still exporting the rows of snapshot 7: try again"
    assert type(error_for_status("h1:2", StatusCode.UNAVAILABLE, reason)) is StillExporting
    assert type(error_for_status("h1:2", StatusCode.UNAVAILABLE, "its disk hangs")) is Unreachable


def test_a_certificate_without_the_host_is_no_missing_role():
    reason = simplify_details("call host does not match SSL server name")
    assert type(error_for_status("h1:2", StatusCode.UNAUTHENTICATED, reason)) is Unreachable
    assert type(error_for_status("h1:2", StatusCode.UNAUTHENTICATED, "the token is unknown")) is Forbidden
