"""Makes `subprocess.Popen` start known programs as forks of `parents`. As a script, it does that for a shell.

A fork has its own process id, so signals and pipes work as usual. But it is not the caller's child: its exit status
arrives on a socket, which the replaced `os.waitpid` reads. This file is also imported outside the package `tests`, so
it uses only the standard library.
"""

import itertools
import json
import os
import re
import resource
import select
import signal
import socket
import subprocess
import sys
import threading
from collections import defaultdict

SOCKET = "socket"
LIMITS = (resource.RLIMIT_NOFILE, resource.RLIMIT_STACK, resource.RLIMIT_CORE)
"""The limits that a fork copies from the caller."""
_MACHINES = ("statemachines.kv", "statemachines.sql", "statemachines.topics")
_NODE = ("raftlog.cli.app", "raftlog.cli.commands.serve", "raftlog.server.http_app", *_MACHINES)
_USERS_TEST = ("pytest", "jepsen_like.user.simulate", "jepsen_like.user.seed_runner")
IMPORTS = {
    "raftlog": (
        *_NODE,
        "raftlog.cli.commands.develop.cluster",
        "statemachines.kv.cli",
        "rich.table",
        "rich.progress",
    ),
    "jepsen_like.real.nodes.node_process": _NODE,
    "pytest": (*_USERS_TEST, "jepsen_like.real.raft_cluster"),
    "raftlog.checks.subprocess_replay": _USERS_TEST,
    "raftlog.deploy.comparing.process_comparison": (),
    "raftlog.deploy.old_code.helper": (),
    "raftlog.recovery.archive.reading.comparison": (),
    "statemachines.topics.partitions.compaction": (),
    "raftlog.node.replay": ("raftlog.node.replay.worker", "statemachines.kv"),
}
"""The programs that start as forks, each with the further modules that it usually imports."""
_REAL_COMMANDS = {"demo", "lock"}
"""The demo shows what a new user gets, and `raftlog lock` reads its environment from /proc."""
_NODE_COMMANDS = {"serve", "cluster"}
CLUSTER_SEED = "2718281828"
"""The hash seed of all clusters whose nodes are forks."""
_SEED_ORIGIN = "RAFTLOG_HASH_SEED_ORIGIN"
_RANDOM_SEEDS = 3
"""Forks share their parent's hash seed, which would hide a divergence. So consecutive forks get different parents."""
_FIXED_LIMITS = (resource.RLIMIT_AS, resource.RLIMIT_DATA, resource.RLIMIT_FSIZE)
_STARTUP_VARIABLES = ("PYTHON", "LD_", "MALLOC_", "LANG", "LC_")
_APPLIED_VARIABLES = ("PYTHONPATH", "PYTHONSAFEPATH", "PYTHONHASHSEED", "PYTHONDONTWRITEBYTECODE")
_UNSUPPORTED = ("executable", "preexec_fn", "pass_fds", "shell", "gid", "gids", "uid", "start_new_session")
_PIPES = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")

folder = None
"""The folder with the socket of `parents`, or None to start new interpreters."""
_connections = {}
"""The sockets that report the ends of this process's forks, each with a lock, by process id."""
_turns = defaultdict(itertools.count)
_execute_child, _internal_poll = subprocess.Popen._execute_child, subprocess.Popen._internal_poll
_waitpid, _waitid = os.waitpid, os.waitid


def install(socket_folder):
    """Start programs as forks from now on, or with None as usual. Earlier forks can still be waited for."""
    global folder  # noqa: PLW0603
    folder = socket_folder
    subprocess.Popen._execute_child = _start if folder else _execute_child
    subprocess.Popen._internal_poll, os.waitpid, os.waitid = _poll, _wait, _wait_for_end


def startup_variables(environment):
    return {
        name: value
        for name, value in environment.items()
        if name.startswith(_STARTUP_VARIABLES) and name not in _APPLIED_VARIABLES
    }


def surroundings(environment):
    """Describe what a process inherits at its start, and a fork cannot change afterwards."""
    with open("/proc/self/status", encoding="utf-8") as status:
        rights = [line for line in status if line.startswith(("Umask", "Uid", "CapEff", "Cpus_allowed"))]
    namespaces = [os.readlink(f"/proc/thread-self/ns/{name}") for name in ("net", "mnt", "pid")]
    limits = list(map(resource.getrlimit, _FIXED_LIMITS))
    variables = sorted(startup_variables(environment).items())
    return repr(
        (sys.executable, os.path.realpath(__file__), os.getsid(0), rights, namespaces, limits, variables)
    )


def _start(popen, *arguments):
    names = _execute_child.__code__.co_varnames[1:]
    call = dict(zip(names, arguments, strict=False))
    if isinstance(call["args"], list | tuple) and not any(map(call.get, _UNSUPPORTED)):
        ends = call["p2cread"], call["c2pwrite"], call["errwrite"]
        streams = [own if given == -1 else given for own, given in enumerate(ends)]
        group = os.getpgrp() if call["process_group"] == -1 else call["process_group"]
        environment = os.environ if call["env"] is None else call["env"]
        if pid := _fork(
            list(map(os.fsdecode, call["args"])), call["cwd"] or ".", environment, streams, group
        ):
            popen.pid, popen._child_created = pid, True
            popen._close_pipe_fds(*map(call.get, _PIPES))
            return
    _execute_child(popen, *arguments)


def _fork(command, directory, environment, streams, group):
    """Start a fork and return its process id, or return 0 if only a new interpreter would behave as expected."""
    if command[0] != sys.executable:
        command = [sys.executable, *command]
    words = command[2:] if command[1:2] == ["-P"] else command[1:]
    program = _program_of(words)
    if program not in IMPORTS or any(map(os.isatty, streams)) or not os.path.isdir(directory):
        return 0
    if program == "raftlog" and _REAL_COMMANDS.intersection(words[1:3] if words[0] == "-m" else words[1:2]):
        return 0
    environment = {name: os.fsdecode(value) for name, value in environment.items()}
    directory = os.path.abspath(directory)
    path = [os.path.join(directory, each) for each in environment.get("PYTHONPATH", "").split(":") if each]
    if words[0] in ("-m", "-c") and command[1] != "-P" and not environment.get("PYTHONSAFEPATH"):
        path.insert(0, directory)
    # Each cluster would have its own secret seed, and so need its own parents.
    is_node = program == "raftlog" and _NODE_COMMANDS.intersection(
        words[1:3] if words[0] == "-m" else words[1:2]
    )
    if (is_node and "PYTHONHASHSEED" not in environment) or environment.get(_SEED_ORIGIN) == "launcher":
        environment |= {"PYTHONHASHSEED": CLUSTER_SEED, _SEED_ORIGIN: "launcher"}
    seed = environment.get("PYTHONHASHSEED", "random")
    if program == "raftlog.node.replay" and seed != CLUSTER_SEED:
        seed = (
            "random"  # an embedded node generates a seed for each replay, which no second process would use
        )
    request = {
        "parent": [program, seed, next(_turns[program]) % _RANDOM_SEEDS if seed == "random" else 0],
        "surroundings": surroundings(environment),
        "folder": folder,
        "command": command,
        "words": words,
        "directory": directory,
        "path": path,
        "environment": environment,
        "limits": list(map(resource.getrlimit, LIMITS)),
        "group": group,
        "ends_with_caller": __name__ == "__main__",
    }
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
        connection.connect(os.path.join(folder, SOCKET))
        socket.send_fds(connection, [json.dumps(request).encode()], streams)
        if pid := int(connection.recv(32)):
            _connections[pid] = connection.detach(), threading.Lock()
    return pid


def _program_of(words):
    match words:
        case ["-m", module, *_]:
            return module
        case ["-c", code] if call := re.fullmatch(r"from (\S+) import (\w+); \2\(\)", code):
            return call[1]
        case [script, *_] if os.path.dirname(script) == os.path.dirname(sys.executable):
            return os.path.basename(script)
    return None


def _wait(pid, options):
    if (fork := _connections.get(pid)) is None:
        return _waitpid(pid, options)
    connection, lock = fork
    may_block = not options & os.WNOHANG
    if not lock.acquire(may_block):  # asyncio waits in a thread, and polls before it sends a signal
        return 0, 0
    try:
        if pid not in _connections:
            raise ChildProcessError(pid)
        os.set_blocking(connection, may_block)
        status = int(os.read(connection, 32))
        os.set_blocking(connection, True)
        os.write(connection, b"reap")
        os.read(connection, 1)  # the end of the stream says that the process id is gone
        del _connections[pid]
        os.close(connection)
        return pid, status
    except BlockingIOError:
        return 0, 0
    finally:
        lock.release()


def _wait_for_end(kind, pid, options):
    """Wait without reaping, as asyncio does in a thread before it calls `waitpid` in its loop."""
    if (fork := _connections.get(pid)) is None:
        return _waitid(kind, pid, options)
    poller = select.poll()
    poller.register(fork[0], select.POLLIN)
    while _connections.get(pid) is fork and not poller.poll(1000):  # another thread may reap the fork
        pass
    return None


def _poll(popen, *arguments, **options):
    if popen.pid not in _connections:
        return _internal_poll(popen, *arguments, **options)
    if popen.returncode is None and popen._waitpid_lock.acquire(blocking=False):
        try:
            pid, status = popen._try_wait(os.WNOHANG)
            if pid and popen.returncode is None:
                popen._handle_exitstatus(status)
        finally:
            popen._waitpid_lock.release()
    return popen.returncode


def _launch(command):
    """Stand in for a fork towards the shell: pass signals on, and exit as the fork does."""
    if not (pid := _fork(command, ".", os.environ, [0, 1, 2], 0)):
        os.execv(command[0], command)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: os.kill(pid, number))
    code = os.waitstatus_to_exitcode(_wait(pid, 0)[1])
    os._exit(code if code >= 0 else 128 - code)


if __name__ == "__main__":
    install(sys.argv[1])
    _launch(sys.argv[2:])
