"""Queries against archived state: runs read-only commands such as `sql` or `kv get` without a cluster.

`raftlog at` and `raftlog history find` call `run_query`, which invokes the ordinary plugin command with a
`PastClient` in place of a real client. The `call` and `python` commands exist only here.
"""

import code
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, NoReturn, Self

import click
import msgspec
from msgspec.inspect import ByteArrayType, BytesType

from raftlog.cli.exit_codes import CommandFailed
from raftlog.cli.invocation import Invocation, json_option
from raftlog.cli.plugins import plugin_command
from raftlog.machine.as_json.json_calls import arguments_form
from raftlog.machine.as_json.json_form import BadJson, parse_json
from raftlog.machine.as_json.plain_values import fields_of, plain_value
from raftlog.machine.call_errors import ArgumentsRefused
from raftlog.machine.calls import decode_result, is_query, method_named
from raftlog.machine.errors import MachineError
from raftlog.machine.method import Method
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.nodes import has_node
from raftlog.machine.values.type_tree import is_native, type_tree
from raftlog.machine.values.validation import has_rules
from raftlog.recovery.archive.reading.past import Past
from raftlog.recovery.commands.history_format import encode_json
from raftlog.util.process import hash_seed
from raftlog.util.text import describe_error, printable

FindPast = Callable[[str], Past[Any]]
"""A function that returns the archived state for a class name. An empty name selects the default state machine."""

QUERIES_HELP = """\b
  sql "select ..."       or any other read-only command, such as `kv get`
  call QUERY [JSON]      a query of your class, with its arguments as a JSON array or object
  python [EXPRESSION]    evaluate with the state machine as `state`, or open a Python prompt"""


class PastClient:
    """A stand-in for `BlockingClient` that answers queries from archived state and rejects everything else."""

    def __init__(self, past: Past[Any]) -> None:
        self.call = past.call
        self.read = past.read

    def at(self, level: object) -> Self:
        """Ignore the consistency level, because archived state does not change."""
        return self

    def __getattr__(self, name: str) -> NoReturn:
        raise CommandFailed("that needs a running cluster: an archive supports only single queries")


def run_query(words: Sequence[str], find_past: FindPast, *, json: bool) -> None:
    """Run a read-only command line, such as `["kv", "get", "k"]`, against the state that `find_past` returns."""
    root = click.get_current_context().find_root()
    if not words:
        raise click.UsageError(
            'give a query, such as: sql "select ...", kv get KEY, call QUERY, python EXPRESSION'
        )
    command = _ARCHIVE_ONLY_COMMANDS.get(words[0]) or plugin_command(words[0])
    if command is None:
        raise click.UsageError(f"{words[0]!r} cannot run on an archive: use sql, kv, topics, call or python")
    if words[0] not in _ARCHIVE_ONLY_COMMANDS:
        hash_seed.forbid_restart()  # the command may read its standard input first
    invocation = Invocation(past=lambda kind: PastClient(find_past(kind)), debug=root.obj.debug)
    with command.make_context(
        f"raftlog at ... {words[0]}", [*words[1:], *["--json"] * json], obj=invocation
    ) as context:
        context.meta[__name__] = find_past
        command.invoke(context)


def _past() -> Past[Any]:
    past: Past[Any] = click.get_current_context().meta[__name__]("")
    return past


@click.command()
@click.argument("query")
@click.argument("arguments", metavar="[JSON]", default="")
@json_option
def call(query: str, arguments: str) -> None:
    """Run a QUERY of the state machine's class and print the result as JSON, with bytes in base64.

    The arguments are an array or an object, whose values are written as for the HTTP routes /v1.
    """
    past = _past()
    if not issubclass(machine := past.machine_class, Machine):
        raise CommandFailed(f"{machine.name} takes bytes, and has no queries by name: use `python`")
    method = method_named(machine, query.rpartition(".")[2])
    if not is_query(method):
        raise CommandFailed(f"{method.call.where} is a command, but archived state is read-only")
    try:
        values = _read_arguments(method, arguments.encode(errors="surrogateescape"))
    except BadJson as error:
        raise ArgumentsRefused(f"{method.call.where}: {error}") from None
    try:
        result = plain_value(method, decode_result(method, past.read(method.call.encode_decoded(*values))))
    except MachineError as error:
        result = {"error": type(error).__name__} | fields_of(error)
    click.echo(printable(encode_json(result).decode()))


def _read_arguments(method: Method[..., ..., Any], content: bytes) -> tuple[Any, ...]:
    """Parse a JSON array or object of arguments in the form of `/v1`. Raises `BadJson` if they do not match."""
    call, data = method.call, parse_json(content) if content.strip() else {}
    if isinstance(data, list) and len(data) <= len(call.names):
        data = dict(zip(call.names, data, strict=False))
    if not isinstance(data, dict):
        raise BadJson(f"the arguments are a JSON array, such as [{', '.join(call.names)}], or an object")
    values: tuple[Any, ...] = arguments_form(method).read(data)
    # The archive's commands print bytes as base64, so a string that is valid base64 has two meanings.
    for field, value in zip(msgspec.structs.fields(call.shapes[0]), values, strict=True):
        if field.name in data and _differs_as_base64(field.type, data[field.name], value):
            raise BadJson('a string for bytes may be text or base64: write {"base64": "..."}', field.name)
    return values


def _differs_as_base64(annotation: Any, data: object, value: object) -> bool:
    tree = type_tree(annotation)
    if is_native(annotation) and has_node(tree, (BytesType, ByteArrayType)) and not has_rules(tree):
        with suppress(msgspec.ValidationError):
            other = msgspec.json.decode(
                msgspec.json.Encoder(decimal_format="number").encode(data), type=annotation
            )
            return msgspec.msgpack.encode(other) != msgspec.msgpack.encode(value)
    return False


@click.command(context_settings={"ignore_unknown_options": True})
@click.argument("expression", required=False)
@json_option
@click.pass_obj
def python(invocation: Invocation, expression: str | None) -> None:
    """Evaluate EXPRESSION with the state machine as `state`. Without EXPRESSION, open a Python prompt."""
    past = _past()
    names = {"state": past.state, "past": past, type(past.state).__name__: type(past.state)}
    if expression is None:
        code.interact(
            printable(f"`state` is {past.history.name} as of {past.time:%F %T}"), local=names, exitmsg=""
        )
        return
    try:
        value = eval(expression, names)  # noqa: S307 - typed by whoever runs this command
    except Exception as error:
        raise CommandFailed(describe_error(error)) from error
    click.echo(encode_json(value) if invocation.json else printable(repr(value)))


_ARCHIVE_ONLY_COMMANDS = {"call": call, "python": python}
