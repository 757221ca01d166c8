"""SASL authentication (PLAIN and OAUTHBEARER), with which a Kafka client presents a token from the access list."""

import re
from collections.abc import Awaitable, Callable, Mapping

from raftlog import OwnNode
from statemachines.topics.errors import Code
from statemachines.topics.kafka.schema import Message


def _password(message: str) -> str | None:
    """Return the password in a PLAIN message (RFC 4616), or None. User names are ignored: tokens have none."""
    match = re.fullmatch("[^\0]*\0[^\0]*\0([^\0]*)", message)
    return match and match[1]


def _bearer_token(message: str) -> str | None:
    """Return the token in an OAUTHBEARER message (RFC 7628), or None."""
    match = re.search("\1auth=bearer +([^\1]+)\1", message, re.IGNORECASE)
    return match and match[1]


_MECHANISMS: Mapping[str, Callable[[str], str | None]] = {"PLAIN": _password, "OAUTHBEARER": _bearer_token}
"""For each SASL mechanism, the function that extracts the token from a client's message.

SCRAM is unsupported: the server would need a key derived from the password, and the access list only has a hash.
"""


class Login:
    """The SASL state of one connection: a handshake picks the mechanism, and one message carries the token.

    A client gets one attempt per connection.
    """

    def __init__(self, node: OwnNode) -> None:
        self._node = node
        self._mechanism: str | None = None
        self._has_tried = False
        self._failure: str | None = None
        self.awaits_bare_message = False
        """Whether the next frame is a raw SASL message without a request header, as after SaslHandshake v0."""

    @property
    def handlers(self) -> Mapping[str, Callable[[Message], Awaitable[Message]]]:
        """The handlers of the login requests, by name. Storing them would put every connection into a cycle."""
        return {"SaslHandshake": self._handshake, "SaslAuthenticate": self._authenticate}

    @property
    def has_role(self) -> bool:
        """Whether the client has any role, through its certificate or its token."""
        return self._node.client_refusal() is None

    def require_role(self) -> None:
        """Raise `ConnectionRefusedError` if the client has no role."""
        if (refusal := self._node.client_refusal()) is not None:
            raise ConnectionRefusedError(refusal)

    def raise_if_failed(self) -> None:
        """Raise `ConnectionRefusedError` if authentication has failed."""
        if self._failure is not None:
            raise ConnectionRefusedError(self._failure)

    def log_in(self, message: bytes) -> None:
        """Grant the client the roles of the token in a SASL message, or record why authentication failed."""
        assert self._mechanism is not None, "the handshake comes first"
        self._has_tried, self.awaits_bare_message = True, False
        if (token := _MECHANISMS[self._mechanism](message.decode(errors="replace"))) is None:
            self._failure = f"malformed SASL {self._mechanism} message"
        else:
            self._failure = self._node.log_in(token)

    async def _handshake(self, request: Message) -> Message:
        answer = {"mechanisms": list(_MECHANISMS)}
        if self._mechanism is not None:
            return {
                **answer,
                **self._fail(Code.ILLEGAL_SASL_STATE, "a connection allows only one SASL handshake"),
            }
        if request["mechanism"] not in _MECHANISMS:
            reason = "the SASL mechanisms are PLAIN, with a token as the password, and OAUTHBEARER"
            return {**answer, **self._fail(Code.UNSUPPORTED_SASL_MECHANISM, reason)}
        self._mechanism, self.awaits_bare_message = request["mechanism"], request["version"] == 0
        return answer

    async def _authenticate(self, request: Message) -> Message:
        if self._mechanism is None or self._has_tried:
            return self._fail(Code.ILLEGAL_SASL_STATE, "one SaslAuthenticate follows a SaslHandshake")
        self.log_in(request["message"])
        return {} if self._failure is None else self._fail(Code.SASL_AUTHENTICATION_FAILED, self._failure)

    def _fail(self, code: Code, reason: str) -> Message:
        self._failure = reason
        return {"error": code, "message": reason}
