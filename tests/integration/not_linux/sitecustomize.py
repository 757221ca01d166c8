"""Takes away what only Linux has, and adds `F_FULLFSYNC`, in every Python that has this folder in `PYTHONPATH`.

It shows that the other ways work, not that macOS does. Each sync is noted in the file that `NOT_LINUX_SYNCS` names.
"""

import _socket
import errno
import fcntl
import os
import resource
import sys
import sysconfig
import time

import psutil  # noqa: F401  it knows only real platforms

sysconfig.get_config_vars()  # they are found by the platform's name
sys.platform = "not-linux"
for module, names in (
    (os, "fdatasync posix_fallocate posix_fadvise memfd_create pidfd_open eventfd pipe2 sched_getaffinity"),
    (os, "RWF_NOWAIT O_DIRECT O_TMPFILE"),
    (time, "CLOCK_BOOTTIME pthread_getcpuclockid"),
):
    for name in names.split():
        vars(module).pop(name, None)
os.process_cpu_count = os.cpu_count

_real_fsync, _real_fcntl, _real_socketpair = os.fsync, fcntl.fcntl, _socket.socketpair
_real_setrlimit, _real_stat = resource.setrlimit, os.stat
_syncs = os.environ.get("NOT_LINUX_SYNCS", os.devnull)


def _sync(how, descriptor):
    with open(_syncs, "a") as file:
        file.write(f"{how}\n")
    _real_fsync(descriptor)


def _fcntl(descriptor, command, *rest):
    if command == fcntl.F_FULLFSYNC:
        return _sync("F_FULLFSYNC", descriptor)
    return _real_fcntl(descriptor, command, *rest)


def _socketpair(*arguments):
    if arguments[1:2] == (_socket.SOCK_SEQPACKET,):
        raise OSError(errno.EPROTONOSUPPORT, "Protocol not supported")
    return _real_socketpair(*arguments)


def _setrlimit(which, limits):
    if which == resource.RLIMIT_AS or (which == resource.RLIMIT_NOFILE and limits[0] > 10_240):
        raise ValueError("current limit exceeds maximum limit")
    _real_setrlimit(which, limits)


def _hide(path):
    if isinstance(path, str | os.PathLike) and f"{path}/".startswith(("/proc/", "/dev/shm/", "/dev/full/")):
        raise FileNotFoundError(errno.ENOENT, "No such file or directory", str(path))


def _stat(path, **options):
    _hide(path)
    return _real_stat(path, **options)


fcntl.F_FULLFSYNC, fcntl.fcntl = 51, _fcntl
os.fsync, os.stat = lambda descriptor: _sync("fsync", descriptor), _stat
_socket.socketpair, resource.setrlimit = _socketpair, _setrlimit
sys.addaudithook(
    lambda event, values: _hide(values[0]) if event in ("open", "os.scandir", "os.listdir") else None
)
