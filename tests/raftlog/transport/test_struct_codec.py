"""A field that a struct gains must not be dropped on the wire."""

from raftlog.admin import codec as admin
from raftlog.transport.client import frames
from raftlog.transport.peer import codec as peer
from raftlog.transport.struct_codec import StructCodec


def test_every_field_of_a_frame_has_a_place_in_its_message():
    named = [value for module in (admin, frames, peer) for value in vars(module).values()]
    codecs = [value for value in (*named, *peer._CODECS.values()) if isinstance(value, StructCodec)]
    assert len(codecs) > 30
    envelope = {
        f"{kind.__name__}.{name}" for kind in peer._MESSAGES for name in ("group", "sender", "to", "term")
    }
    assert {field for codec in codecs for field in codec.lacking} - envelope == {"Entry.group"}
