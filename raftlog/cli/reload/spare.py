"""The program of a spare process, which imports raftlog, then the user's classes, and then becomes a node.

The process reads a `Load` from standard input, writes a `Loaded` to standard output, and reads a `Serve`. Standard
output is a socket, which also brings the node's HTTP socket. The process exits when its standard input is closed.
"""

import gc
import io
import linecache
import os
import socket
import sys
from collections.abc import Mapping, Sequence
from importlib import import_module

import msgspec

from raftlog.admin.node_process import module_command
from raftlog.cli import main as run_command
from raftlog.cli.reload.project import find_classes
from raftlog.deploy import Schema, schema_of
from raftlog.machine.code.sources import Source, code_of, pin_for_good, sources_of
from raftlog.machine.routing.naming import MachineFlag
from raftlog.machine.state_machine import StateMachine
from raftlog.server.machine_loader import (
    BadMachine,
    MissingClass,
    check_servable,
    load_further_machine,
    load_machine,
    machines_in,
)
from raftlog.util.files.private_files import private_opener
from raftlog.util.first_run import first_run
from raftlog.util.process import hash_seed
from raftlog.util.tracebacks import traceback_lines
from raftlog.util.worker.process import read_frame, write_frame

FOR_RELOAD = "--for-reload"
"""The argument with which the process also imports the HTTP server, and starts a helper for the old code."""


class LoadedCode(msgspec.Struct, frozen=True):
    """The classes of a cluster, with the text of their modules as one process has imported them."""

    machines: Sequence[str]
    """The values of `--machine`."""
    names: Sequence[str] = ()
    """The `name` of each class, under which the nodes store its data."""
    codes: Sequence[str] = ()
    """The identity of each class's code."""
    schemas: Sequence[Schema] = ()
    sources: Sequence[Source] = ()

    def needs_comparison(self, old: LoadedCode) -> bool:
        """Return whether nodes must compare the classes with the `old` ones, which takes two processes per node.

        New results are the point of an edit, and a standby finds every loss, except a key that moves.
        """
        has_keys = any(call.key_paths is not None for each in self.schemas for call in each.calls.values())
        return has_keys or self.names != old.names


class Load(msgspec.Struct, frozen=True):
    """A request to import some classes: from the texts in `code` if it has any, or else from the files."""

    code: LoadedCode
    roots: Sequence[str] = ()
    """Where to look for a class that has moved, in the files that changed after the time `since`."""
    since: float = 0.0
    shows_output: bool = False


class Loaded(msgspec.Struct, frozen=True):
    code: LoadedCode | None
    error: Sequence[str] = ()
    """The lines that say why there is no `code`."""


class Serve(msgspec.Struct, frozen=True):
    arguments: Sequence[str]
    log: str


def load(request: Load) -> Loaded:
    """Import the classes, following those that have moved."""
    sys.path.insert(0, os.getcwd())  # as `raftlog serve` does
    pin_for_good(request.code.sources)
    flags, classes = [], list[type[StateMachine]]()
    names: Mapping[int, str] = dict(enumerate(request.code.names))
    try:
        for number, flag in enumerate(map(MachineFlag.parse, request.code.machines)):
            name, import_class = names.get(number, ""), load_further_machine if number else load_machine
            try:
                machine = import_class(flag.spec)
            except MissingClass as missing:
                flag = flag._replace(spec=_find_successor(flag.spec, name, request, missing))
                machine = import_class(flag.spec)
            if name not in ("", machine.name):
                raise BadMachine(
                    f'the data is stored under the name {name}: add the line `name = "{name}"` to the class '
                    f"{machine.__name__}, or start again with --fresh"
                )
            flags.append(str(flag))
            classes.append(check_servable(machine))
    except BadMachine as error:
        is_explained = error.__cause__ is None or isinstance(error, MissingClass)
        return Loaded(None, [str(error)] if is_explained else traceback_lines(error.__cause__ or error))
    sources = {source.name: source for machine in classes for source in sources_of(machine).modules}
    codes = [str(code_of(machine)) for machine in classes]
    schemas = list(map(schema_of, classes))
    return Loaded(LoadedCode(flags, [each.name for each in classes], codes, schemas, list(sources.values())))


def _find_successor(spec: str, name: str, request: Load, missing: MissingClass) -> str:
    """Return the spec of the one class that takes the place of a missing class. Raises BadMachine."""
    module, _, class_name = spec.partition(":")
    found = find_classes(request.roots, [class_name, name], request.since)
    if not found and module in sys.modules:
        others = {MachineFlag.parse(flag).spec for flag in request.code.machines}
        own = (each for each in machines_in(sys.modules[module]).values() if each.__module__ == module)
        found = [spec for each in own if (spec := f"{module}:{each.__qualname__}") not in others]
    if len(found) > 1:
        raise BadMachine(
            f"{spec} is gone, and {' or '.join(found)} could take its place: start again with --machine"
        )
    if not found:
        raise missing
    return found[0]


def main() -> None:
    requests, channel = sys.stdin.buffer, socket.socket(fileno=os.dup(1))
    os.dup2(2, 1)
    hash_seed.claim()
    _import_raftlog()
    if (request := read_frame(requests, Load)) is None:
        return
    with first_run(request.shows_output):
        loaded = load(request)
    for source in loaded.code.sources if loaded.code else ():
        # Tracebacks and pdb must show the running text, also after the file has changed. None: never read it again.
        linecache.cache[source.file] = (
            len(source.text),
            None,
            io.StringIO(source.text).readlines(),
            source.file,
        )
    with channel:
        if not request.code.codes:
            with channel.makefile("wb") as responses:
                write_frame(responses, loaded)
        if (serve := read_frame(requests, Serve)) is None:
            return
        listeners = socket.recv_fds(channel, 1, 1)[1]
    with open(serve.log, "ab", opener=private_opener) as log:
        os.dup2(log.fileno(), 1)
        os.dup2(log.fileno(), 2)
    for descriptor in listeners:
        os.set_inheritable(descriptor, True)
    arguments = [*serve.arguments, *(f"--http-fd={descriptor}" for descriptor in listeners)]
    hash_seed.claim(module_command("raftlog", arguments))
    run_command(arguments)


def _import_raftlog() -> None:
    gc.disable()
    from raftlog.server.runtime.logging_setup import log_warning
    from raftlog.server.runtime.terminal import connect_terminal

    connect_terminal(log_warning)
    import_module("raftlog.cli.app")
    import_module("raftlog.cli.commands.serve")
    if FOR_RELOAD in sys.argv:
        from raftlog.deploy import start_spare_helper

        start_spare_helper()
        import_module("raftlog.server.http_app")
    gc.freeze()
    gc.enable()


if __name__ == "__main__":
    main()
