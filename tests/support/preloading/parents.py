"""The program that forks for `forking`.

The dispatcher passes each request to the *parent* for its program and hash seed, which it starts on demand. The parent
has imported the program. It forks a monitor, which forks the program and reports its end. The dispatcher exits with
pytest, and the parents exit with the dispatcher.
"""

import atexit
import gc
import importlib
import json
import os
import resource
import runpy
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import types
from contextlib import suppress

import forking

_MAX_REQUEST = 1 << 18
_DECLINED = b"0"


def dispatch(listener):
    parents, surroundings = {}, forking.surroundings(os.environ)
    while sys.stdin not in select.select([listener, sys.stdin], [], [])[0]:
        with listener.accept()[0] as caller, suppress(ConnectionError):
            if not (message := caller.recv(_MAX_REQUEST, socket.MSG_PEEK)):
                continue
            request = json.loads(message)
            if request["surroundings"] != surroundings:
                caller.recv(_MAX_REQUEST)
                caller.send(_DECLINED)
                continue
            if (key := tuple(request["parent"])) not in parents:
                parents[key] = _start_parent(*key[:2])
            socket.send_fds(parents[key][0], [b"."], [caller.fileno()])
    shutil.rmtree(os.path.dirname(listener.getsockname()))  # pytest was killed


def _start_parent(program, hash_seed):
    connection, other_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with other_end:
        return connection, subprocess.Popen(
            [sys.executable, __file__, str(other_end.fileno()), program],
            pass_fds=[other_end.fileno()],
            env={**forking.startup_variables(os.environ), "PYTHONHASHSEED": hash_seed},
            # Python remembers whether a stream is seekable, and a fork's stream may be a pipe.
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )


def serve(dispatcher, program):
    """Import the program, and fork for each request. Return the request in the program's process."""
    is_usable = _preloads_silently(program)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while descriptors := socket.recv_fds(dispatcher, 1, 1)[1]:
        with socket.socket(fileno=descriptors[0]) as caller:
            if not os.fork():
                dispatcher.close()
                return _monitor(caller, is_usable)
    os._exit(0)


def _preloads_silently(program):
    """Return False if an import prints, warns or fails. Only a new interpreter would show that to a test."""
    with tempfile.TemporaryFile() as output:
        os.dup2(output.fileno(), 1)
        os.dup2(output.fileno(), 2)
    tempfile.tempdir = None  # each fork has its own TMPDIR
    try:
        _preload(program)
    except BaseException:  # noqa: BLE001
        return False
    sys.stdout.flush()
    sys.stderr.flush()
    return not os.fstat(1).st_size


def _preload(program):
    del sys.path[0], os.environ["PYTHONHASHSEED"]
    gc.disable()
    for name in (program, *forking.IMPORTS[program]):
        importlib.import_module(name)
    # Each node would parse these sources again.
    fingerprint = importlib.import_module("raftlog.machine.code.fingerprint")
    for name, module in list(sys.modules.items()):
        if name.startswith("statemachines"):
            fingerprint.modules_used_by(module)
    assert len(os.listdir("/proc/self/task")) == 1, "an import has started a thread, which a fork would lack"
    gc.freeze()


def _monitor(caller, is_usable):
    """Fork, and return the request in the fork. The monitor reports the fork's id and exit status, and exits."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    message, streams, *_ = socket.recv_fds(caller, _MAX_REQUEST, 3)
    request = json.loads(message)
    if not is_usable or any(map(_shadows_a_module, request["path"])):
        caller.send(_DECLINED)
        os._exit(0)
    if not (pid := os.fork()):
        os.setpgid(0, request["group"])
        caller.send(b"%d" % os.getpid())
        for number, stream in enumerate(streams):
            os.dup2(stream, number)
            os.close(stream)
        return request
    try:
        for stream in streams:
            os.close(stream)
        if caller not in select.select([caller, _closed_at_exit(pid)], [], [])[0]:
            # The fork stays a zombie until the caller has waited for it, as a child would.
            end = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
            caller.send(b"%d" % (end.si_status << 8 if end.si_code == os.CLD_EXITED else end.si_status))
            caller.recv(32)
            os.waitpid(pid, 0)
        elif request["ends_with_caller"]:
            os.kill(pid, signal.SIGKILL)
    finally:
        os._exit(0)


def _closed_at_exit(pid):
    """Return a pipe that ends when a child exits. Not every build of Python has `os.pidfd_open`."""
    source, target = os.pipe()

    def wait():
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        os.close(target)

    threading.Thread(target=wait, daemon=True).start()
    return source


def _shadows_a_module(folder):
    if not os.path.isdir(folder) or os.path.realpath(folder) in map(os.path.realpath, sys.path):
        return False
    names = {name.removesuffix(".py") for name in os.listdir(folder)}
    return "sitecustomize" in names or not names.isdisjoint(sys.modules)


def run(request):
    """Run the program as a new interpreter would."""
    os.chdir(request["directory"])
    os.environ.update(request["environment"])
    time.tzset()
    for kind, limit in zip(forking.LIMITS, request["limits"], strict=True):
        resource.setrlimit(kind, limit)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.path[:] = dict.fromkeys([*request["path"], *sys.path])
    sys.dont_write_bytecode = bool(os.environ.get("PYTHONDONTWRITEBYTECODE"))
    sys.orig_argv = request["command"]
    forking.install(request["folder"])
    gc.enable()
    atexit.register(gc.freeze)
    match request["words"]:
        case ["-m", module, *arguments]:
            sys.argv[1:] = arguments
            if not hasattr(sys.modules[module], "__path__"):
                del sys.modules[module]  # it runs as `__main__`
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        case ["-c", code]:
            sys.argv[:], sys.modules["__main__"] = ["-c"], types.ModuleType("__main__")
            exec(code, vars(sys.modules["__main__"]))  # noqa: S102
        case words:
            sys.argv[:] = words
            runpy.run_path(words[0], run_name="__main__")


if __name__ == "__main__":
    if sys.argv[2:]:
        run(serve(socket.socket(fileno=int(sys.argv[1])), sys.argv[2]))
    else:
        dispatch(socket.socket(fileno=int(sys.argv[1])))
