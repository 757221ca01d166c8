"""Compares the method signatures of a caller's class with those of the running class, so that no argument is lost.

A *signature* is a hash of a method's `Layout`. A caller declares the signature of each method that it calls, once per
frame. If the class that will run the call has the same signature, nothing else happens. Otherwise the node rejects the
call and sends its layout. The caller then rewrites the call with `Adaptation`, and declares the node's signature, or
finds that the call has to wait for a deployment. So a rewritten call runs only under the layout that it was made for.

A *full signature* also covers the fields of the result and the errors, so a caller that would misread those learns that
before the call runs. The nodes and clients of the previous release know only the first kind, so a node accepts both
kinds, until a deployment rearranges the fields of the method's outputs.

Between its arrival and its log entry, a command keeps a signature that is not known to be right in the upper half of
its `machine_version`. No entry has such a *stamp*.
"""

import copy
from collections.abc import Collection, Iterable, Mapping
from functools import lru_cache
from typing import Final

import msgspec

from raftlog.core.ids import Micros
from raftlog.machine.call_errors import NOT_IN_FORCE
from raftlog.machine.call_layout import (
    Layout,
    Part,
    UnknownPart,
    compare,
    compare_calls,
    ignored_fields,
    why_undecodable,
)
from raftlog.machine.method import ADAPTED, Call, declaration_of, read_call_name, signature_in
from raftlog.machine.result import Kind, Result, UnknownCallRefusal, refusal
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.machine.values.codec import array_head
from raftlog.machine.values.conversions import CANNOT_CONVERT

STAMP_SHIFT: Final = 32
MAX_VERSION: Final = (1 << STAMP_SHIFT) - 1
UNDECLARED: Final = 1
"""The stamp of a command without a declaration, which may have a replaced field. No method has this signature."""
_SEVERAL: Final = 2
"""Stands for the signatures of a frame that has calls of one method from several classes. No method has it."""
_RETRY_AFTER: Final[Micros] = 100_000
_MAX_DECLARATION_BYTES: Final = 1 << 20
_BUILT_IN: Final = "_raftlog_"
"""The prefix of the queries that raftlog answers for a class, such as the pages of its tables."""
_MAX_CACHED_BYTES: Final = 4096
_decode_declarations = msgspec.msgpack.Decoder(list[tuple[str, int]]).decode


class Accepted(msgspec.Struct, frozen=True, array_like=True):
    """What the class that runs a group's calls accepts for one method."""

    layout: Layout | None
    """None if the class has no method of that name."""
    removed: tuple[str, ...] = ()
    """The paths that an earlier code had (`raftlog.machine.releases.call_history`)."""
    methods: tuple[str, ...] = ()
    """The names and aliases of all methods, if `layout` is None."""
    outputs: tuple[Part, ...] = ()
    """The outlines of the method's result and errors. Empty if the node knows no full signatures."""


class SignatureRefusal(UnknownCallRefusal, frozen=True, array_like=True):
    """The rejection of a call whose declared signature is not that of the class that would run the call."""

    accepted: Accepted | None = None
    accepted_in_full: Accepted | None = None
    """Stands in for `accepted` if only a full signature will do. The previous release does not read this field."""


_decode_refusal = msgspec.msgpack.Decoder(SignatureRefusal).decode


# -- callers


def declare(methods: Iterable[Call | None]) -> bytes:
    """Return the value of `ClientFrame.signatures` for calls of these methods. None stands for a raw call."""
    rows = sorted([method.declaration for method in methods if method is not None])
    return array_head(len(rows)) + b"".join(rows) if rows else b""


def accepted_in(result: Result) -> Accepted | None:
    """Return what the node accepts, if `result` rejects a call for its signature."""
    if result.kind is not Kind.FAILED:
        return None
    rejection = _decode_refusal(result.body)
    return rejection.accepted or rejection.accepted_in_full


def why_outputs_differ(
    outputs: Iterable[Part], caller: Call, name: str, removed: Collection[str] = ()
) -> str:
    """Return why a caller would misread the result or an error of the method `name`, or "" if it would not."""
    own = {part.name: part for part in caller.outputs}
    shared = (
        part for part in outputs if part.name in own
    )  # an unknown error is no misreading: decoding fails
    reasons = (compare(part, own[part.name], f"{name}/{part.name}", removed).reason for part in shared)
    return next(filter(None, reasons), "")


class Adaptation:
    """Rewrites the calls of a caller's `method` for a class that has rejected them.

    Attributes:
        method: stands in for the caller's method in the rewritten calls, and declares the right signature.
    """

    def __init__(self, method: Call, accepted: Accepted) -> None:
        self.method = copy.copy(method)
        self._problem = ""
        """Why no call of the method can run, or ""."""
        layout, removed = accepted.layout, frozenset(accepted.removed)
        if layout is not None:
            name, signature = str(layout.tag), signature_in(layout, accepted.outputs)
            is_equal = signature_in(layout) == method.signature_hash
            self.method.declaration = declaration_of(name, signature if is_equal else signature | ADAPTED)
            reason = why_outputs_differ(accepted.outputs, method, name, removed)
            if accepted.outputs and not method.is_query:  # only a command's result is decoded after an effect
                reason = reason or why_undecodable(accepted.outputs[0], method.outputs[0])
            if reason:
                self._problem = f"the caller would misread its result, where {reason}"
        elif alias := next((name for name in method.ids if name in accepted.methods), None):
            layout = msgspec.structs.replace(method.layout, tag=alias)
            self.method.declaration = declaration_of(alias, method.full_signature)
        else:
            kind, known = "query" if method.is_query else "command", ", ".join(accepted.methods) or "none"
            layout, self._problem = method.layout, f"it has no {kind} {method.ids[0]!r}; it has: {known}"
        self._convert = compare_calls(method.layout, layout, removed).convert

    def rewrite(self, body: bytes) -> bytes | Result:
        """Return a call of the caller's class in the accepted form, or the call's final result if it has none."""
        if self._problem:
            return not_in_force(self._problem)
        try:
            return self._convert(body)
        except UnknownPart as part:
            return not_in_force(f"it cannot represent {part}")


def not_in_force(problem: str) -> Result:
    """Return the result of a call that only another class can run."""
    if CANNOT_CONVERT in problem:  # the caller's class is the older class, so no deployment will help
        reason = f"{NOT_IN_FORCE}{problem}. Nothing was applied: send a value that the conversion accepts"
        return refusal(Kind.FAILED, reason)
    reason = (
        f"{NOT_IN_FORCE}{problem}. Nothing was applied: call again once the caller's class is deployed (see "
        "`raftlog status`), or change the call"
    )
    return refusal(Kind.FAILED, reason, retry_after=_RETRY_AFTER)


# -- nodes


class Signatures:
    """The signatures of one class, against which a node checks what callers declare."""

    def __init__(self, machine: type[Machine], replaced: frozenset[str] = frozenset()) -> None:
        """`replaced` has the paths that deployments may have renamed (`raftlog.machine.releases.call_history`)."""
        self._replaced = replaced
        methods = machine_methods(machine).values()
        self._calls = {name: method.call for method in methods for name in method.call.ids}
        self._cached_foreign = lru_cache(256)(self._foreign)

    def declaration(self, *, is_full: bool = True) -> bytes:
        """Return the signatures of all methods, in the form of `ClientFrame.signatures`."""
        rows = [
            declaration_of(name, call.full_signature if is_full else call.signature_hash)
            for name, call in self._calls.items()
        ]
        return array_head(len(rows)) + b"".join(rows)

    def foreign(self, declarations: bytes) -> Mapping[str, int]:
        """Return the declared signatures that this class does not have, by the name of their method."""
        is_small = len(declarations) <= _MAX_CACHED_BYTES
        return (self._cached_foreign if is_small else self._foreign)(declarations)

    def _foreign(self, declarations: bytes) -> Mapping[str, int]:
        return {
            name: signature
            for name, signature in declared(declarations).items()
            if not name.startswith(_BUILT_IN)
            and (name not in self._calls or not self._accepts(name, signature))
        }

    def _accepts(self, name: str, signature: int) -> bool:
        call = self._calls[name]
        return signature == call.full_signature or (
            signature == call.signature_hash and f"{name}/result" not in self._replaced
        )

    def ignored_fields(self, body: bytes) -> list[str]:
        """Return the paths of the fields in a call that this class would ignore. A malformed call has none."""
        if (call := self._calls.get(name := name_in(body))) is None:
            return []
        try:
            paths = [*ignored_fields(body, call.layout, name)]
        except ValueError, TypeError, RecursionError:
            return []
        # A further parameter is not ignored: it fails the call.
        return [path for path in paths if not path.removeprefix(f"{name}/").isdigit()]

    def rejection(self, body: bytes, signature: int, removed: Iterable[str]) -> Result | None:
        """Return the rejection of a call with a declared signature or `UNDECLARED`, or None if the call may run."""
        if signature == UNDECLARED:
            return self._rejection_of_undeclared(body)
        name = name_in(body)
        reason = f"{NOT_IN_FORCE}it has other arguments for {name!r:.100}. Nothing was applied: call again"
        if (call := self._calls.get(name)) is None:
            rejection = SignatureRefusal(
                reason, None, _RETRY_AFTER, None, Accepted(None, methods=tuple(self._calls))
            )
        elif self._accepts(name, signature & ~ADAPTED):
            return None
        else:
            paths = sorted(path for path in removed if path.startswith(f"{name}/"))
            accepted = Accepted(
                msgspec.structs.replace(call.layout, tag=name), tuple(paths), (), call.outputs
            )
            rejection = SignatureRefusal(reason, None, _RETRY_AFTER, None, accepted)
            if signature & ~ADAPTED == call.signature_hash:
                reason = (
                    f"a deployment may have renamed a field in the result or an error of {name!r:.100}, and the caller "
                    "does not say which fields it expects. Nothing was applied: upgrade raftlog in the caller"
                )
                rejection = SignatureRefusal(reason, accepted_in_full=accepted)
        return Result(Kind.FAILED, msgspec.msgpack.encode(rejection))

    def _rejection_of_undeclared(self, body: bytes) -> Result | None:
        if (path := next(filter(self._replaced.__contains__, self.ignored_fields(body)), None)) is None:
            return None
        reason = f"a deployment may have renamed `{path}`, whose value would be lost. Nothing was applied"
        return refusal(Kind.FAILED, f"{reason}: send the fields of the class in force")


signatures_of = lru_cache(maxsize=1024)(Signatures)


def declared(declarations: bytes) -> dict[str, int]:
    """Return the signatures in the value of `ClientFrame.signatures`, by the name of their method.

    Raises:
        ValueError: the value is malformed.
    """
    if len(declarations) > _MAX_DECLARATION_BYTES:
        raise ValueError(f"{len(declarations)} bytes are over the limit of {_MAX_DECLARATION_BYTES}")
    signatures = dict[str, int]()
    for name, signature in _decode_declarations(declarations):
        if not _SEVERAL < signature < 1 << 31:
            raise ValueError(f"{signature} is no signature")
        earlier = signatures.get(name, signature)
        signatures[name] = earlier | signature if earlier | ADAPTED == signature | ADAPTED else _SEVERAL
    return signatures


def check_declarations(declarations: bytes) -> None:
    """Raise ValueError if the value of `ClientFrame.signatures` is malformed. Callers repeat few values."""
    (_cached_declared if len(declarations) <= _MAX_CACHED_BYTES else declared)(declarations)


_cached_declared = lru_cache(256)(declared)


def name_in(body: bytes) -> str:
    """Return the name of the method that `body` calls, without decoding the arguments; empty if there is none."""
    try:
        return read_call_name(body).wire_id
    except ValueError, RecursionError:
        return ""
