"""Generated values of generated types survive calls, JSON, snapshots, a new process, and the addition of a field."""

import dataclasses
import subprocess
import sys
from random import Random

import jsonschema
import msgspec
import pytest

from raftlog import Context, Kind, Machine, MachineError, Result, command, encode_call
from raftlog.checks.generate.calls import CallGenerator
from raftlog.extend import decode_result
from raftlog.machine.as_json.json_calls import arguments_form, read_arguments
from raftlog.machine.as_json.json_form import Components, form_of
from raftlog.machine.event import EventBuffer
from raftlog.machine.invalid_defaults import lenient_decoder
from raftlog.machine.releases.command_catalog import decode_catalog, encode_catalog, unknown_part
from raftlog.server.console.machine_page import forms_of
from tests.raftlog.machine.values.support import Types, exact, machine_for
from tests.support import ROOT
from tests.support.logs import snapshot


def check_seed(seed):
    annotation, make = Types(seed).any(3)
    box, value = machine_for(annotation)(), make(Random(seed))
    kind = type(box)

    body = encode_call(kind.add, value)
    assert box.check(body) is None
    assert unknown_part(decode_catalog(encode_catalog(kind)), body) is None
    assert exact(decode_result(kind.add, box.apply(body, Context()))) == exact(value)
    with pytest.raises(MachineError) as rejected:
        decode_result(kind.reject, box.query(encode_call(kind.reject, value)))
    assert exact(rejected.value.value) == exact(value)
    events = EventBuffer("box", kind.emits)
    events.add_event(kind.emits[0](value), "", 1, 0, Context().level)
    assert exact(lenient_decoder(kind.emits[0])(events.rows[0].body).value) == exact(value)

    form, components = form_of(annotation), Components()
    text = msgspec.json.encode({"value": form.write(value)})
    assert exact(read_arguments(kind.add, text)[0]) == exact(value)
    for is_input in (True, False):
        schema = {**form.schema(components, is_input=is_input), "components": {"schemas": components.schemas}}
        jsonschema.Draft202012Validator(schema).validate(msgspec.json.decode(text)["value"])

    assert box.check(CallGenerator(kind, Random(seed)).generate()) is None

    assert forms_of(kind)["add"].fields

    restored = kind()
    restored.restore(snapshot(box), 1)
    assert snapshot(restored) == snapshot(box)
    assert kind._attributes.difference(box, restored) is None

    annotation, make = Types(seed, added=True).any(3)
    upgraded = machine_for(annotation)()
    upgraded.restore(snapshot(box), 1)
    upgraded.apply(body, Context())
    assert exact(upgraded.values) == exact([make(Random(seed))] * 2)


@pytest.mark.parametrize("seed", range(120))
def test_a_value_survives(seed):
    check_seed(seed)


def unusual_machine(seed):
    """Return a class with unusual names, those names, and a value for its argument, state, result, error and event.

    Each place has a type of its own, because defining a command already encodes the names in its arguments.
    """
    types = Types(seed)
    annotations, makers = zip(*(types.any(2, only="record") for _ in range(5)), strict=True)
    values = [make(Random(seed)) for make in makers]
    names = method, alias, parameter, attribute, error, reason, event, field = [
        types.name() for _ in range(8)
    ]
    scope = {each.__name__: each for each in (dataclasses, Machine, MachineError, command)}
    scope |= {"__name__": __name__, "types": annotations, "values": values}
    source = f"""
class {error}(MachineError):
    {reason}: types[3]

@dataclasses.dataclass
class {event}:
    {field}: types[4] | None = None

class Caja(Machine, emits=[{event}]):
    {attribute}: tuple[types[1], ...] = ()

    @command(aliases=["{alias}"], errors=[{error}])
    def {method}(self, {parameter}: types[0]) -> types[2]:
        if self.{attribute}:
            raise {error}(values[3])
        self.{attribute} = (values[1],)
        return values[2]
"""
    exec(source, scope)  # noqa: S102 - parameters get their names only from source
    return scope["Caja"], names, values


def write_everything(seed):
    kind, (name, alias, parameter, *_), values = unusual_machine(seed)
    box, method, events = kind(), getattr(kind, name), EventBuffer("box", kind.emits)
    body = encode_call(method, values[0])
    former = body.replace(msgspec.msgpack.encode(name), msgspec.msgpack.encode(alias), 1)
    result, error = (box.apply(body, Context()).body for _ in range(2))
    events.add_event(kind.emits[0](values[4]), "", 1, 0, Context().level)
    text = msgspec.json.encode({parameter: arguments_form(method).members[parameter].form.write(values[0])})
    return seed, (body, former, result, error, events.rows[0].body, snapshot(box), text)


def read_everything(seed, encoded):
    body, former, result, error, event, chunks, text = encoded
    kind, (name, _, parameter, attribute, _, reason, _, field), values = unusual_machine(seed)
    box, method = kind(), getattr(kind, name)
    box.restore(chunks, 1)
    arrived = [
        getattr(method.call.decode(body), parameter),
        *getattr(box, attribute),
        decode_result(method, Result(Kind.OK, result)),
        getattr(method.call.decode_error(error), reason),
        getattr(lenient_decoder(kind.emits[0])(event), field),
        getattr(method.call.decode_any_name(former), parameter),
        *read_arguments(method, text),
    ]
    assert exact(arrived) == exact(values + values[:1] * 2)


@pytest.mark.medium
def test_a_value_survives_in_a_process_that_has_never_encoded_it():
    seeds = range(40)
    batch = msgspec.msgpack.encode([write_everything(seed) for seed in seeds])
    child = subprocess.run(
        [sys.executable, "-m", __name__], cwd=ROOT, input=batch, capture_output=True, check=False
    )
    assert child.stdout.split() == [b"%d" % seed for seed in seeds], child.stderr.decode()


if __name__ == "__main__":
    for row in msgspec.msgpack.decode(sys.stdin.buffer.read()):
        read_everything(*row)
        sys.stdout.write(f"{row[0]}\n")
