"""`raftlog call`: calls any method of a running cluster's state machines, or lists the methods.

A node converts the arguments and the result, so this process does not need the state machine's class.
"""

import asyncio
import json
import os
import re
import stat
import sys
from collections.abc import AsyncIterator
from contextlib import suppress

import click

from raftlog.admin.json_calls import Reply, call_method, list_methods, watch_method
from raftlog.cli.exit_codes import CommandFailed, Exit
from raftlog.cli.invocation import Invocation, add_connection_flags
from raftlog.cli.output import show
from raftlog.transport.client.consistency import Level
from raftlog.util.text import printable

_EXIT_CODES = {
    "invalid": Exit.USAGE,
    "unknown": Exit.UNKNOWN,
    "fault": Exit.UNKNOWN,
    "unreachable": Exit.UNREACHABLE,
}
_LONG_FLAG = re.compile(r"--[a-z][a-z-]*(=.*)?", re.DOTALL)


class _CallCommand(click.Command):
    """A command whose arguments may begin with a hyphen, like `-5`, while a mistyped `--flag` is still an error."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        options = (param for param in self.get_params(ctx) if isinstance(param, click.Option))
        with_value = {name for option in options if not option.is_flag for name in option.opts}
        flags, words, rest = list[str](), list[str](), iter(args)
        for word in rest:
            if word == "--":
                words.extend(rest)
            elif word in with_value:
                if (value := next(rest, None)) is None:
                    return super().parse_args(ctx, [word])  # click reports the missing value
                flags += word, value
            else:
                (flags if word == "-h" or _LONG_FLAG.fullmatch(word) else words).append(word)
        return super().parse_args(ctx, [*flags, "--", *words])


@click.command("call", cls=_CallCommand)
@click.argument("method", required=False)
@click.argument("words", metavar="[ARG]...", nargs=-1)
@click.option(
    "--idempotency-key", metavar="TEXT", help="Apply the command once, however often you run this with TEXT."
)
@click.option("--level", default="linearizable", show_default=True, help="Read consistency of a query.")
@click.option(
    "--all-shards", is_flag=True, help="Run the call in every shard, and print a list of the results."
)
@click.option("--watch", is_flag=True, help="Print each new result of a query too, until Ctrl-C.")
@click.pass_obj
def command(
    invocation: Invocation,
    method: str | None,
    words: tuple[str, ...],
    idempotency_key: str | None,
    level: str,
    all_shards: bool,
    watch: bool,
) -> None:
    """Call METHOD of a state machine and print its result. Without METHOD, list the methods.

    Give each ARG by position, or as NAME=VALUE. The method's annotations decide how it is read: text and bytes as they
    are, numbers, null and structures as JSON. NAME:=JSON is always JSON. Put -- before a value that looks like a flag.
    An unknown NAME is rejected, so a value such as a=b needs its parameter's name: value=a=b.

    Exit code 3: a command may have changed the state without returning a result.

    \b
      raftlog call put greeting hello
      raftlog call get greeting --watch
      raftlog call scan prefix=user/ limit=10
      raftlog call put logo value:='{"base64": "iVBORw=="}'
    """
    for name, text in (
        ("METHOD", method),
        ("--idempotency-key", idempotency_key),
        ("--machine", invocation.machine),
    ):
        if text is not None and (printable(text) != text or (not text and name != "--machine")):
            raise click.UsageError(f"{name} must be printable text, and not empty")
    if all_shards and method is None:
        raise click.UsageError("--all-shards needs a METHOD")
    if watch and (method is None or all_shards or idempotency_key or level != "linearizable"):
        raise click.UsageError(
            "--watch needs a METHOD, and takes no --all-shards, --idempotency-key or --level"
        )
    try:
        Level.parse(level)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    addresses, tls, machine, timeout = (
        invocation.addresses(),
        invocation.tls(),
        invocation.machine,
        invocation.timeout,
    )
    if method is None:
        reply = asyncio.run(list_methods(addresses, tls=tls, machine=machine, timeout=timeout))
    elif watch:
        arguments = [os.fsencode(word) for word in words]
        replies = watch_method(addresses, method, arguments, tls=tls, machine=machine, timeout=timeout)
        reply = asyncio.run(_print_results(invocation, replies))
    else:
        arguments, key = [os.fsencode(word) for word in words], idempotency_key or ""
        with invocation.waiting(f"the cluster has not responded to {method} yet"):
            reply = asyncio.run(
                call_method(
                    addresses,
                    method,
                    arguments,
                    key=key,
                    level=level,
                    tls=tls,
                    machine=machine,
                    timeout=timeout,
                    all_shards=all_shards,
                )
            )
    if reply.outcome != "ok":
        raise _failure(reply)
    if method is None:
        _print_methods(invocation, reply.value)
    elif invocation.json or reply.value is not None:
        _print_result(invocation, reply.value, indent=2)


def _print_result(invocation: Invocation, value: object, indent: int | None) -> None:
    if invocation.json:
        invocation.answer({"result": value}, None)
        return
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, indent=indent)
    # A pipe gets text as it is. A terminal must not get the escape sequences in it.
    show(*text.split("\n")) if sys.stdout.isatty() else click.echo(text.encode())


async def _print_results(invocation: Invocation, replies: AsyncIterator[Reply]) -> Reply:
    """Print each result of a watch on one line, and return the failure that ends the watch."""
    with suppress(OSError, ValueError):  # a replaced stream has no descriptor
        if stat.S_ISFIFO(os.fstat(sys.stdout.fileno()).st_mode):
            # A pipe's writing end becomes readable when its reader, such as `grep -m 1`, has left.
            asyncio.get_running_loop().add_reader(sys.stdout.fileno(), os._exit, 0)
    while (reply := await anext(replies)).outcome in ("ok", "error"):
        if reply.outcome == "ok":
            _print_result(invocation, reply.value, indent=None)
        else:
            invocation.answer({**reply.value, "error": reply.reason}, printable(reply.reason))
    return reply


def _failure(reply: Reply) -> CommandFailed:
    details = {**(reply.value or {}), "applied": reply.applied}
    flag = " with --all-shards" if reply.reason.endswith("or ask all shards") else ""
    return CommandFailed(
        reply.reason + flag, _EXIT_CODES.get(reply.outcome, Exit.FAILED), partial_results=details
    )


def _print_methods(invocation: Invocation, methods: list[dict[str, str]]) -> None:
    lines, machine = [], None
    for method in methods:
        if machine != (machine := method["machine"]):
            lines.append(f"{machine}:")
        lines.append(f"  {method['kind']:<7}  {method['signature']}")
        lines += [f"             {method['summary']}"] if method["summary"] else []
    invocation.report({"methods": methods}, *lines)


add_connection_flags(command, calls_machine=True)
