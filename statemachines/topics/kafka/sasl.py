"""`Login`: SASL on one connection, by which a client shows a token of the access list."""

import re
from collections.abc import Callable, Mapping

from raftlog import OwnNode
from statemachines.topics.errors import Code
from statemachines.topics.kafka.schema import Message


def _password(message: str) -> str | None:
    """RFC 4616. The names before it are not used: a token has none."""
    found = re.fullmatch("[^\0]*\0[^\0]*\0([^\0]*)", message)
    return found and found[1]


def _bearer_token(message: str) -> str | None:
    """RFC 7628."""
    found = re.search("\1auth=bearer +([^\1]+)\1", message, re.IGNORECASE)
    return found and found[1]


_MECHANISMS: Mapping[str, Callable[[str], str | None]] = {"PLAIN": _password, "OAUTHBEARER": _bearer_token}
"""Each finds the token in a client's message. SCRAM is not among them: a server proves in it that it has a key made of
the password, and the access list has only a hash from which none can be made."""


class Login:
    """A handshake names the mechanism, and one message has the token. A client tries once on a connection."""

    def __init__(self, node: OwnNode) -> None:
        self._node = node
        self._mechanism: str | None = None
        self._has_tried = False
        self._failure: str | None = None
        self.awaits_bare_message = False
        """After version 0 of the handshake, the next frame is the mechanism's message without a request around it."""
        self.handlers = {"SaslHandshake": self._handshake, "SaslAuthenticate": self._authenticate}

    @property
    def has_role(self) -> bool:
        """Whether the client may use anything, by its certificate or its token."""
        return self._node.client_refusal() is None

    def require_role(self) -> None:
        """Raises ConnectionRefusedError unless it has a role."""
        if (refusal := self._node.client_refusal()) is not None:
            raise ConnectionRefusedError(refusal)

    def raise_if_failed(self) -> None:
        """Raises ConnectionRefusedError if the client was refused."""
        if self._failure is not None:
            raise ConnectionRefusedError(self._failure)

    def log_in(self, message: bytes) -> None:
        """Give the client the roles of the token in the mechanism's message, or note why not."""
        assert self._mechanism is not None, "the handshake comes first"
        self._has_tried, self.awaits_bare_message = True, False
        if (token := _MECHANISMS[self._mechanism](message.decode(errors="replace"))) is None:
            self._failure = f"this is no message of SASL {self._mechanism}"
        else:
            self._failure = self._node.log_in(token)

    async def _handshake(self, request: Message) -> Message:
        answer = {"mechanisms": list(_MECHANISMS)}
        if self._mechanism is not None:
            return {**answer, **self._fail(Code.ILLEGAL_SASL_STATE, "SASL begins once on a connection")}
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
