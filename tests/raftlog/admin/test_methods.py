"""The table of admin methods agrees with the protocol's definition."""

from raftlog.admin.methods import METHODS, SERVICE
from raftlog.pb import admin_pb2 as pb


def test_the_table_has_exactly_the_methods_and_messages_of_the_proto_file() -> None:
    service = pb.DESCRIPTOR.services_by_name["Admin"]
    assert service.full_name == SERVICE
    assert {method.name: (method.input_type, method.output_type) for method in service.methods} == {
        name: (method.request.kind.DESCRIPTOR, method.response.kind.DESCRIPTOR)
        for name, method in METHODS.items()
    }
