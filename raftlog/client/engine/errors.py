"""The results that the client's engine gives to calls which no node has answered, with the reason in words."""

import msgspec

from raftlog.client.engine.pending import COMMAND, CallState, PendingCall
from raftlog.machine.calls import DEADLINE_PASSED, SESSION_LOST
from raftlog.machine.result import Kind, Refusal, Result, refusal
from raftlog.transport.clients.client_frames import MISROUTED

MAY_HAVE_HAPPENED = "it may have happened, or may yet: read before you call it again"
OTHER_LOOP = (
    "this client belongs to the event loop that it was entered in, which is not this one: enter one in each, or use a"
    " BlockingClient, from any thread. Client needs asyncio, and does not work under trio"
)
EXPIRED = Result(Kind.SESSION_EXPIRED)
CANCELLED = refusal(Kind.UNKNOWN, "its caller was cancelled")
MACHINE_REMOVED = refusal(Kind.UNKNOWN, "its machine was removed from the cluster before the answer came")
SENT_TO_FIRST = refusal(
    Kind.UNKNOWN,
    f"it went to the first machine before others were known, and got no answer: {MAY_HAVE_HAPPENED}",
)
CLOSED = refusal(Kind.FAILED, "the client is closed, so nothing was sent: open a new one")


def too_large(call: PendingCall) -> Result:
    """The call does not fit into a message."""
    return refusal(
        Kind.FAILED,
        f"{call.size} bytes do not fit into one message to a node, so nothing was sent: make several calls",
    )


def deadline_passed(call: PendingCall, why: str) -> Result:
    """The call's deadline has passed without an answer, because of `why`."""
    leader = call.last_refusal.leader if call.last_refusal else None
    late = f"{DEADLINE_PASSED}: {why}"
    if call.level is not COMMAND:
        return refusal(Kind.FAILED, f"{late}; a query changes nothing, so ask again", leader=leader)
    if call.uncertain or call.state is CallState.SENT:
        return refusal(Kind.UNKNOWN, f"{late}; it was sent, so {MAY_HAVE_HAPPENED}", leader=leader)
    return refusal(Kind.FAILED, f"{late}; it has not happened and will not, so call again", leader=leader)


def link_lost(disconnected_reason: str) -> Result:
    """The link broke under a call that cannot be repeated."""
    return refusal(Kind.UNKNOWN, f"{disconnected_reason} before the answer came: {MAY_HAVE_HAPPENED}")


def client_closed(call: PendingCall) -> Result:
    """The client was closed before the call was answered."""
    why = "the client was closed"
    if call.level is COMMAND and (call.uncertain or call.state is CallState.SENT):
        return refusal(Kind.UNKNOWN, f"{why} before the answer came: {MAY_HAVE_HAPPENED}")
    return refusal(Kind.FAILED, f"{why} first: it has not happened and will not")


def session_lost(call: PendingCall) -> Result:
    """The session is gone, and something that was bound to it."""
    return EXPIRED if call.uncertain else SESSION_LOST


def no_session(call: PendingCall, result: Result) -> Result:
    """The nodes have refused for good to open a session, so the command cannot be sent."""
    if call.uncertain:
        return EXPIRED
    if result is MISROUTED:
        return result
    if result.kind in (Kind.BAD_COMMAND, Kind.FAILED, Kind.UNKNOWN):
        return Result(Kind.FAILED, result.body)
    cause = Refusal(f"no session could be opened: the answer was {result.kind.name}")
    return Result(Kind.FAILED, msgspec.msgpack.encode(cause))
