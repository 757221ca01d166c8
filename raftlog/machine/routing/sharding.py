"""Decides which shard an encoded call belongs to, and whether a class can be sharded.

Clients and nodes use the same functions. There are four kinds of calls:

- A call with a key (`shard_by`) runs in the key's shard. Every other shard rejects the call.
- A query without a key whose method has `merge` runs in all shards, and `merge_results` combines the results.
- A call whose rule returns `ANY_SHARD` runs in the shards that its caller names, or else in shard 0.
- Any other call runs only in the shards that its caller names.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from raftlog.machine.method import Call, Method
from raftlog.machine.result import Kind, Result
from raftlog.machine.shard_key import NotShardable
from raftlog.machine.state_kinds import unwrapped_class
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.machine.values.serialization import USER_ERRORS


class NoShardKey(NotShardable):
    """A call has no key, so its caller must choose one shard or all shards."""


class MalformedCall(NotShardable):
    """A call matches no method of the class, so every shard would reject it."""


class _Head(msgspec.Struct, array_like=True):
    wire_id: str


_decode_head = msgspec.msgpack.Decoder(_Head).decode


def shard_of_call(machine: type[StateMachine], body: bytes, shards: int) -> int:
    """Return the shard of an encoded command or query.

    Raises:
        NoShardKey: the call has no key. If its method has `merge`, ask all shards and use `merge_results`.
        MalformedCall: the call matches no method.
        NotShardable: the call cannot run in a sharded state machine, as with keys in several shards.
    """
    call = call_in(machine, body)
    if (shard := shard_of(call, body, shards)) is None:
        if fits_any_shard(call, body):
            return 0
        raise NoShardKey(
            f"this call of {call.where} has no shard key: name one shard, as in NAME.0, or ask all shards"
        )
    return shard


def shard_of(call: Call, body: bytes, shards: int) -> int | None:
    """Return the shard of an encoded call of a known method, or None if it has no key. Raises NotShardable."""
    if call.shard_rule is None:
        return None
    try:
        return call.shard_rule.shard_of(_arguments(call, body), shards)
    except NotShardable:
        raise
    except USER_ERRORS as error:
        raise NotShardable(f"the shard key cannot be computed: {error!r}") from None


def keys_of(call: Call, body: bytes) -> Sequence[Any]:
    """Return the shard keys of an encoded call that `shard_of` accepts."""
    return () if call.shard_rule is None else call.shard_rule.keys_of(_arguments(call, body))


def fits_any_shard(call: Call | None, body: bytes) -> bool:
    """Return whether any one shard may run an encoded call, for which `shard_of` has returned None."""
    return (
        call is not None
        and call.shard_rule is not None
        and call.shard_rule.fits_any_shard(_arguments(call, body))
    )


def why_wrong_shard(machine: type[StateMachine], body: bytes, shard: int, shards: int) -> str | None:
    """Return why a call must not run in this shard, or None. A malformed call is left to the usual checks."""
    try:
        own = shard_of(call_in(machine, body), body, shards)
    except MalformedCall:
        return None
    except NotShardable as error:
        return str(error)
    if own is None or own == shard:
        return None
    return (
        f"the key is in shard {own}, not in shard {shard}: name the state machine without a shard, "
        "and use a client with the nodes' release and the same shard_by"
    )


def merge_results(call: Call, body: bytes, results: Sequence[Result]) -> Result:
    """Combine all shards' results of a query that has `merge`. If any shard has no value, return its result."""
    assert call.merge is not None, f"{call.where} has no merge"
    if failures := [result for result in results if result.kind is not Kind.OK]:
        return failures[0]
    value = call.merge(_arguments(call, body), [call.decode_result(result.body) for result in results])
    return Result(Kind.OK, call.encode_result(value))


def partial_command_reason(confirmed: int, shards: int, failed_shard: int, error: str) -> str:
    """Describe a command that may have run in only some shards. `error` is the message of `failed_shard`."""
    # One shard's promise that a retry is safe does not hold for the whole command.
    cause = error.partition(" it has not happened and will not")[0].rstrip(";:")
    return (
        f"only {confirmed} of {shards} shards confirmed the command; shard {failed_shard}: {cause}; the command "
        f"{'has' if confirmed else 'may have'} taken effect in some shards, so repeat it only if it is idempotent "
        "or has an idempotency key"
    )


def call_in(machine: type[StateMachine], body: bytes) -> Call:
    """Return the method that `body` calls, in the class or its predecessors. Raises MalformedCall."""
    try:
        wire_id = _decode_head(body).wire_id
    except ValueError, RecursionError:
        raise MalformedCall(f"this is no call of {machine.name}") from None
    version: Any = machine
    while hasattr(version, "_commands"):
        call: Call | None = version._commands.calls.get(wire_id) or version._queries.calls.get(wire_id)
        if call is not None:
            return call
        version = version._predecessor
    raise MalformedCall(f"{machine.name} has no method {wire_id!r:.100}")


def _arguments(call: Call, body: bytes) -> Any:
    try:
        try:
            return call.decode_any_name(body)
        except ValueError:
            if not call.forbidden_defaults:
                raise
            return call.forbidden_defaults.decode(body)
    except ValueError as error:
        raise MalformedCall(call.explain_mismatch(None, error)) from None


# Classes


def shard_rules(machine: type[StateMachine]) -> dict[str, str]:
    """Return where each method with `shard_by` has its keys, by wire id. The group list stores these rules."""
    return {
        wire_id: call.shard_rule.stored_form
        for call in _calls_of(machine)
        if call.shard_rule is not None
        for wire_id in call.ids
    }


def why_not_shardable(machine: type[StateMachine]) -> str | None:
    """Return why a class cannot be sharded, or None."""
    problem = _find_missing_rule(machine)
    return (
        why_breaks_shards(machine, {}) if problem is None else f"{machine.name} cannot be sharded: {problem}"
    )


def why_breaks_shards(machine: type[StateMachine], recorded: Mapping[str, str]) -> str | None:
    """Return why a class cannot run in shards that have the `recorded` rules, or None."""
    saving = unwrapped_class(machine)._state
    return (saving and saving.why_unfit_for_shards()) or why_keys_move(machine, recorded)


def why_keys_move(machine: type[StateMachine], recorded: Mapping[str, str]) -> str | None:
    """Return why a class would look for keys in other shards than the `recorded` rules or its predecessors, or None.

    This compares only declarations, which every node has. `raftlog.deploy.comparing.moved_keys` compares where calls
    go.
    """
    earlier, version = [recorded], machine._predecessor
    while version is not None:
        earlier.append(shard_rules(version))
        version = version._predecessor
    for call in _calls_of(machine):
        rule = "nothing" if call.shard_rule is None else call.shard_rule.stored_form
        for old in (known[wire_id] for known in earlier for wire_id in call.ids if wire_id in known):
            if call.shard_rule is None or not call.shard_rule.may_equal(old):
                return (
                    f"{call.where} was sharded by {old} and is now sharded by {rule}, so calls would miss the "
                    "existing data: restore its shard_by, or add a new state machine and copy the data"
                )
    return None


def _find_missing_rule(machine: type[StateMachine]) -> str | None:
    if not shard_rules(machine):
        return (
            'no method names its key, as @command(shard_by="user") does. With --replicas alone, `machine add` '
            "places the whole state machine on some of the nodes, as `raftlog placement replicas` does later"
        )
    for base in machine.__mro__:
        if (vars(base).get("http_front_end") or vars(base).get("tcp_front_end")) and not shard_rules(base):
            return f"its base class {base.__name__} serves a protocol that knows no shards"
    calls = _calls_of(machine)
    keys = {path for call in calls if call.shard_rule for path in call.shard_rule.paths}
    for call in (call for call in calls if call.shard_rule is None and call.merge is None):
        if names := sorted(keys.intersection(call.names)):
            return (
                f"{call.where} takes {names[0]!r}, which is the key of other methods: add shard_by={names[0]!r}, "
                "or rename the parameter if it is no key"
            )
        for base in machine.__mro__:
            if isinstance(method := vars(base).get(call.ids[0]), Method) and method.shard_by is not None:
                return (
                    f"{call.where} overrides a method with a key: add shard_by={method.__qualname__}.shard_by"
                )
    return None


def _calls_of(machine: type) -> list[Call]:
    return (
        [method.call for method in machine_methods(machine).values()] if issubclass(machine, Machine) else []
    )
