"""Starts the tests' nodes as forks of processes that have already imported raftlog, which saves a second per node.

`Preloaded.forking` replaces the step of `subprocess.Popen` that forks and executes. The node becomes a child of
the test's process, so signals, exit codes and pipes work as usual. Only nodes that this process starts itself are
affected. The demo, the rehearsal, the manual's commands and the upgrade tests start new interpreters.

This file is also the preloaded program, so it imports only the standard library.
"""

import ctypes
import gc
import importlib
import inspect
import json
import os
import resource
import runpy
import signal
import socket
import subprocess
import sys
import threading
from collections import deque
from contextlib import contextmanager
from functools import partial, partialmethod

IS_SUPPORTED = sys.platform == "linux" and sys.version_info[:2] == (3, 11)
"""The replaced method is private, so other versions of Python start their nodes as users do."""

_ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.realpath(__file__))))
_IMPORTS = {
    ("-m", "raftlog", "serve"): ["raftlog.cli.app", "raftlog.cli.commands.serve"],
    ("-m", "jepsen_like.real.nodes.node_process"): ["jepsen_like.real.nodes.node_process"],
}
_PARENTS = 3
"""Forks share their parent's hash seed, which would hide a divergence. So consecutive nodes get different parents."""
_STARTUP_VARIABLES = ("PYTHON", "LD_", "MALLOC_", "LANG", "LC_", "TZ")
_LIMITS = (resource.RLIMIT_AS, resource.RLIMIT_DATA, resource.RLIMIT_FSIZE)
_UNSUPPORTED = ("executable", "preexec_fn", "pass_fds", "shell", "gid", "gids", "uid", "start_new_session")
_PR_SET_CHILD_SUBREAPER = 36
_MAX_REQUEST = 1 << 18
_execute_child = subprocess.Popen._execute_child


class Preloaded:
    """The preloaded processes of one test process, which are started on demand."""

    def __init__(self):
        self._surroundings = _surroundings(os.environ) if IS_SUPPORTED else None
        self._parents = {program: deque() for program in _IMPORTS}
        self._lock = threading.Lock()

    @contextmanager
    def forking(self):
        """Start nodes as forks during the block."""
        subprocess.Popen._execute_child = partialmethod(partial(self._start))
        try:
            yield
        finally:
            subprocess.Popen._execute_child = _execute_child

    def _start(self, popen, *arguments):
        """Start the process of a `Popen`: as a fork if it is a node in the usual surroundings, or else as usual."""
        call = inspect.signature(_execute_child).bind(popen, *arguments).arguments
        if (request := self._request(call)) is None:
            _execute_child(popen, *arguments)
            return
        pipes = [call[name] for name in ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")]
        streams = [own if given == -1 else given for own, given in enumerate((pipes[0], pipes[3], pipes[5]))]
        with self._lock:
            connection, prctl = self._next_parent(request["program"]), ctypes.CDLL(None).prctl
            prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)  # adopt the node when the process between exits
            try:
                socket.send_fds(connection, [json.dumps(request).encode()], streams)
                popen.pid, popen._child_created = int(connection.recv(32)), True
                assert connection.recv(32) == b"adopted"
            finally:
                prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
        popen._close_pipe_fds(*pipes)

    def close(self):
        for parents in self._parents.values():
            for process, connection in parents:
                connection.close()
                process.kill()
                process.communicate()

    def _request(self, call):
        """Describe the node to start, or return None if only a new interpreter would behave as the caller expects."""
        if not isinstance(call["args"], list | tuple) or any(call[name] for name in _UNSUPPORTED):
            return None
        python, *words = command = list(map(os.fsdecode, call["args"]))
        directory = os.path.abspath(call["cwd"] or ".")
        words, path = (words[1:], []) if words[:1] == ["-P"] else (words, [directory])
        program = next((each for each in _IMPORTS if tuple(words[: len(each)]) == each), None)
        environment = os.environ if call["env"] is None else call["env"]
        if python != sys.executable or program is None or _surroundings(environment) != self._surroundings:
            return None
        environment = {name: os.fsdecode(value) for name, value in environment.items()}
        path += [
            os.path.join(directory, each) for each in environment.get("PYTHONPATH", "").split(":") if each
        ]
        if any(map(_has_other_code, path)):
            return None
        return {
            "program": program,
            "command": command,
            "arguments": words[2:],
            "directory": directory,
            "path": path,
            "environment": environment,
            "files": resource.getrlimit(resource.RLIMIT_NOFILE),
            "group": os.getpgrp() if call["process_group"] == -1 else call["process_group"],
        }

    def _next_parent(self, program):
        parents = self._parents[program]
        if len(parents) < _PARENTS:
            connection, other_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
            with other_end:
                process = subprocess.Popen(
                    [sys.executable, "-P", __file__, str(other_end.fileno()), *_IMPORTS[program]],
                    pass_fds=[other_end.fileno()],
                    env=self._surroundings[0],
                    # Python remembers whether a stream is seekable, and a node's stream may be a pipe.
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=subprocess.PIPE,
                )
            assert connection.recv(32) == b"ready", process.communicate()
            parents.appendleft((process, connection))
        parents.rotate(-1)
        return parents[-1][1]


def _surroundings(environment):
    """Return what a process inherits at its start, and a fork cannot change afterwards."""
    variables = {name: value for name, value in environment.items() if name.startswith(_STARTUP_VARIABLES)}
    variables.pop("PYTHONPATH", None)
    with open("/proc/self/status", encoding="utf-8") as status:
        umask = [line for line in status if line.startswith("Umask")]
    return variables, list(map(resource.getrlimit, _LIMITS)), umask, os.getpid()


def _has_other_code(folder):
    if os.path.realpath(folder) in (_ROOT, os.path.realpath(os.path.dirname(os.__file__))):
        return False
    return any(os.path.exists(os.path.join(folder, name)) for name in ("sitecustomize.py", "raftlog"))


def _serve(connection, modules):
    """Import the modules, and fork for each request. Return the request in the node's process."""
    gc.disable()
    for module in modules:
        importlib.import_module(module)
    assert len(os.listdir("/proc/self/task")) == 1, "an import has started a thread, which a fork would lack"
    gc.freeze()
    connection.send(b"ready")
    while True:
        message, streams, *_ = socket.recv_fds(connection, _MAX_REQUEST, 3)
        if not message:
            sys.exit()
        request = json.loads(message)
        if not (between := os.fork()):
            if not (node := os.fork()):
                break
            os.setpgid(node, request["group"])
            connection.send(b"%d" % node)
            os._exit(0)
        for stream in streams:
            os.close(stream)
        os.waitpid(between, 0)
        connection.send(b"adopted")
    connection.close()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    return request


def _become_node(request):
    os.chdir(request["directory"])
    os.environ.update(request["environment"])
    resource.setrlimit(resource.RLIMIT_NOFILE, request["files"])
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.path[:] = dict.fromkeys([*request["path"], *sys.path])
    sys.orig_argv, sys.argv[1:] = request["command"], request["arguments"]
    module = request["program"][1]
    if not hasattr(sys.modules[module], "__path__"):
        del sys.modules[module]  # it runs as `__main__`
    gc.enable()
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _become_node(_serve(socket.socket(fileno=int(sys.argv[1])), sys.argv[2:]))
