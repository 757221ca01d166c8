"""The handshake between nodes: which peers are admitted, and the reasons given to the others."""

import msgspec
import pytest

from raftlog.core.ids import Boot, ClusterId, NodeId
from raftlog.transport.limits import Lane
from raftlog.transport.peer.handshake import (
    NO_CLUSTER,
    PROTOCOL_VERSION,
    Admission,
    Hello,
    ProtocolRange,
    RejectReason,
    StreamRefused,
    Welcome,
    WireIdentity,
    check_welcome,
)

ME = WireIdentity(NodeId(0xA1), ClusterId(0xC1), Boot(0xB1))
PEER = NodeId(0xA2)
HELLO = Hello(PROTOCOL_VERSION, ME.cluster, PEER, ME.node, Boot(0xB2), Lane.URGENT)


def make_admission() -> Admission:
    admission = Admission(ME)
    admission.allow([ME.node, PEER])
    return admission


def with_(**changes: object) -> Hello:
    return msgspec.structs.replace(HELLO, **changes)


def test_a_peer_is_welcomed_by_name() -> None:
    assert make_admission().admit(HELLO) == Welcome(PROTOCOL_VERSION, ME.node, ME.boot)


@pytest.mark.parametrize(
    "hello, blame, words",
    [
        (with_(protocol_version=9), RejectReason.PROTOCOL, "speaks protocol version 9, here is 1"),
        (
            with_(cluster=ClusterId(0xC2)),
            RejectReason.CLUSTER,
            "node 00000000000000a2 of cluster 00000000000000c2 was rejected by node 00000000000000a1, which belongs",
        ),
        (with_(cluster=NO_CLUSTER), RejectReason.CLUSTER, "of cluster 0000000000000000 was rejected"),
        (with_(to=NodeId(0xA3)), RejectReason.NODE, "asked for node 00000000000000a3, which is not here"),
        (with_(sender=NodeId(0xA4)), RejectReason.NON_MEMBER, "membership does not name it"),
        (with_(sender=ME.node), RejectReason.NON_MEMBER, "membership does not name it"),
        (with_(sender=NodeId(0)), RejectReason.NON_MEMBER, "membership does not name it"),
    ],
)
def test_other_hellos_are_refused_with_a_reason(hello: Hello, blame: RejectReason, words: str) -> None:
    verdict = make_admission().admit(hello)
    assert isinstance(verdict, StreamRefused)
    assert verdict.cause is blame
    assert words in verdict.reason


def test_a_waiting_node_refuses_all_and_joins_once() -> None:
    admission = Admission(WireIdentity(ME.node, NO_CLUSTER, ME.boot))
    admission.allow([PEER])
    for hello in (HELLO, with_(cluster=NO_CLUSTER)):
        verdict = admission.admit(hello)
        assert isinstance(verdict, StreamRefused)
        assert verdict.cause is RejectReason.WAITING
    admission.join(ME.cluster)
    assert isinstance(admission.admit(HELLO), Welcome)
    with pytest.raises(AssertionError, match="belongs to a cluster already"):
        admission.join(ClusterId(0xC9))


def test_a_boot_is_stale_once_a_later_one_was_confirmed() -> None:
    admission, later = make_admission(), with_(boot=Boot(0xB3))
    assert not admission.confirm(HELLO)
    assert admission.confirm(later)
    assert not admission.confirm(later)
    refused = admission.recheck(HELLO)
    assert refused.cause is RejectReason.STALE
    assert "its boot 00000000000000b2 was followed by a later start" in refused.reason
    assert admission.recheck(later) is None


def test_the_boot_that_answers_at_its_address_is_the_peer_even_if_a_copy_was_started_later() -> None:
    admission, copy = make_admission(), with_(boot=Boot(0xB3))
    admission.confirm(HELLO)
    admission.confirm(copy)
    assert admission.recheck(HELLO) is not None, "nobody answers there yet"
    admission.outgoing_opened(PEER, HELLO.boot)
    assert admission.recheck(HELLO) is None
    refused = admission.recheck(copy)
    assert refused.cause is RejectReason.COPY
    assert admission.confirm(HELLO), "the streams of the copy end"
    admission.outgoing_closed(PEER, HELLO.boot)
    assert admission.recheck(HELLO) is None, "it was confirmed last"
    assert admission.recheck(copy) is not None


def test_an_unconfirmed_hello_makes_no_boot_stale() -> None:
    # A process died right after its hello; the word is read only after its successor has arrived.
    admission, dead = make_admission(), with_(boot=Boot(0xB0))
    admission.confirm(HELLO)
    assert isinstance(admission.admit(dead), Welcome)
    assert admission.recheck(HELLO) is None


def test_stale_boots_stay_refused_after_a_peer_is_removed_and_added_again() -> None:
    admission, later = make_admission(), with_(boot=Boot(0xB3))
    admission.confirm(HELLO)
    admission.confirm(later)
    admission.allow([])
    admission.allow([PEER])
    assert admission.recheck(HELLO) is not None
    assert admission.recheck(later) is None


def test_stale_boots_are_remembered_within_a_bound() -> None:
    admission = make_admission()
    for boot in range(1, 1_000):
        admission.confirm(with_(boot=Boot(boot)))
    assert admission.recheck(with_(boot=Boot(998))) is not None
    assert admission.recheck(with_(boot=Boot(1))) is None


@pytest.mark.parametrize(
    "theirs, ours, spoken",
    [
        ((1, 0), (1, 1), 1),
        ((2, 1), (1, 1), 1),
        ((1, 1), (2, 1), 1),
        ((1, 0), (2, 1), 1),
        ((3, 2), (2, 1), 2),
        ((2, 0), (1, 1), None),
        ((3, 2), (1, 1), None),
        ((1, 1), (3, 2), None),
    ],
)
def test_two_releases_speak_the_latest_that_both_know(
    theirs: tuple[int, int], ours: tuple[int, int], spoken: int | None
) -> None:
    admission = Admission(msgspec.structs.replace(ME, speaks=ProtocolRange(*ours)))
    admission.allow([PEER])
    hello = with_(protocol_version=theirs[0], oldest_protocol=theirs[1])
    verdict = admission.admit(hello)
    if spoken is None:
        assert isinstance(verdict, StreamRefused)
        assert verdict.cause is RejectReason.PROTOCOL
        assert "run compatible releases" in verdict.reason
    else:
        assert isinstance(verdict, Welcome)
        assert verdict.protocol_version == spoken
        assert check_welcome(hello, verdict) is None


def test_a_later_release_speaks_as_its_caller_can() -> None:
    admission = Admission(msgspec.structs.replace(ME, speaks=ProtocolRange(latest=PROTOCOL_VERSION + 1)))
    admission.allow([PEER])
    assert admission.admit(HELLO) == Welcome(PROTOCOL_VERSION, ME.node, ME.boot)


@pytest.mark.parametrize(
    "welcome, words",
    [
        (
            Welcome(PROTOCOL_VERSION, NodeId(0xA9), Boot(1)),
            "node 00000000000000a1 was asked for, and node 00000000000000a9 responded",
        ),
        (Welcome(2, ME.node, Boot(1)), "responded in protocol version 2"),
    ],
)
def test_the_dialer_checks_the_node_that_answers(welcome: Welcome, words: str) -> None:
    refused = check_welcome(HELLO, welcome)
    assert words in refused.reason


def test_the_dialer_accepts_the_node_that_it_asked_for() -> None:
    assert check_welcome(HELLO, Welcome(PROTOCOL_VERSION, ME.node, Boot(7))) is None
