"""One table of shell situations, typed into an interactive bash under both `flock` and `raftlog lock`.

In a situation, `lock NAME COMMAND...` is the program under test. Lines of output that start with `@` are compared, and
the prompt is such a line: `$? 0` means that the shell is ready, and that the last exit code was 0. The FIFO `gate`
keeps a process waiting until the situation writes to it.
"""

import fcntl
import os
import pty
import select
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from raftlog import BlockingClient
from statemachines.held import holder_of
from statemachines.lock import Locks
from tests.support import ROOT
from tests.support.polling import wait_until
from tests.support.processes import PYTHON_SHEBANG, TIMEOUT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.linux,
    pytest.mark.skipif(not shutil.which("flock"), reason="flock of util-linux is not installed"),
]

CTRL_C, CTRL_Z, CTRL_BACKSLASH = "\x03", "\x1a", "\x1c"
OK = "$? 0"

FILES = {
    "ask": '#!/bin/sh\necho @ sure?; read answer </dev/tty; echo "@ got $answer"\n',
    "step": "#!/bin/sh\necho @ working; read _ <gate; echo @ done\n",
    "plain": 'echo "@ plain $1"\n',
    "inherited": """#!/bin/bash
        echo "@ $(env | grep -v -e ^RAFTLOG_LOCK_ -e ^_= -e PWD= | sort | cksum) $(umask) $(ulimit -n)"
        echo "@ $(trap -p | xargs) $(grep SigBlk /proc/self/status)"
        for fd in {0..40}; do [[ -e /proc/$$/fd/$fd && ! /proc/$$/fd/$fd -ef a ]] && open+=" $fd"; done
        echo "@$open"
    """,
    # Reports the signals that it gets, until SIGWINCH. Pending signals are taken lowest number first.
    "signals": f"""{PYTHON_SHEBANG} -IS
import signal
wanted = [signal.SIGINT, signal.SIGTERM, signal.SIGWINCH]
signal.pthread_sigmask(signal.SIG_BLOCK, wanted)
print("@ ready", flush=True)
while (number := signal.sigwait(wanted)) != signal.SIGWINCH:
    print("@", number.name, flush=True)
""",
}


class Step(NamedTuple):
    """Keys to type, and the lines that follow in any order. None stands for a line that is only compared."""

    keys: str
    lines: list[str | None]
    held: bool | None = None
    """Whether the lock `a` is still held after the lines, or becomes free."""
    ours: list[str | None] | None = None
    """The lines under `raftlog lock`, where the manual lists a difference."""


OPEN_GATE = Step("echo >gate\n", ["done", OK], held=False)

SITUATIONS = {
    "exit code": [Step("lock a sh -c 'exit 42'\n", ["$? 42"], held=False)],
    "command dies of a signal": [Step("lock a sh -c 'kill -USR1 $$'\n", ["$? 138"])],
    "arguments": [
        Step("lock a printf '@ <%s>\\n' '' -n -- $'a \\xff'\n", ["<>", "<-n>", "<-->", "<a \\xff>", OK])
    ],
    "pipeline with an early end": [
        Step(
            "echo @ in | lock a sh -c 'cat; exec yes' | head -1; echo @ ${PIPESTATUS[1]}\n", ["in", "141", OK]
        )
    ],
    "environment, descriptors, limits and ignored signals": [
        Step(
            "(trap '' HUP INT; umask 27; ulimit -Sn 99; ODD=$'\\xff\\n=' lock a ./inherited 7<plain <&-)\n",
            [None, None, "1 2 7", OK],
        )
    ],
    "script without #! in PATH": [Step("lock a plain word\n", ["plain word", OK])],
    "not found": [Step("lock a ./missing\n", ["$? 69"], ours=["$? 127"])],
    "not executable": [Step("lock a ./gate\n", ["$? 69"], ours=["$? 126"])],
    "interpreter not found": [
        Step("echo '#!/missing' >plain; lock a ./plain\n", ["$? 69"], held=False, ours=["$? 127"])
    ],
    "background child": [Step("lock a sh -c 'step &' &\n", ["working", OK], held=True), OPEN_GATE],
    "daemon in another session": [Step("lock a setsid -f step &\n", ["working", OK], held=True), OPEN_GATE],
    "process substitution": [
        Step("lock a bash -c 'seq 9 > >(step; echo @ $(wc -l))' &\n", ["working", OK], held=True),
        Step("echo >gate\n", ["done", "9", OK], held=False),
    ],
    "SIGTERM during a step under timeout": [
        Step("LINGER=--linger=1h lock a sh -c 'timeout 1000 step; :' &\n", ["working", OK]),
        Step("kill %%\n", [OK], held=True),
        OPEN_GATE,
    ],
    "signal to the job arrives once": [
        Step("lock a signals &\n", ["ready", OK]),
        Step("kill -TERM -$!\n", ["SIGTERM", OK], held=True),
        Step("kill -WINCH -$!\n", [OK], held=False),
    ],
    "SIGALRM and a real-time signal to the job": [
        Step("""lock a bash -c 'trap "" ALRM 37; step' &\n""", ["working", OK]),
        Step("kill -ALRM -$!; kill -37 -$!\n", [OK], held=True),
        OPEN_GATE,
    ],
    "SIGHUP": [
        Step("lock a step &\n", ["working", OK]),
        Step("kill -HUP %%; wait $!\n", ["$? 129"], held=False),
    ],
    "SIGHUP under nohup": [
        Step("nohup lock a sh -c 'step >/dev/tty' >/dev/null &\n", ["working", OK]),
        Step("kill -HUP %%\n", [OK], held=True),
        OPEN_GATE,
    ],
    "question under two locks": [
        Step("lock a lock b ask\n", ["sure?"], held=True),
        Step("fine\n", ["got fine", OK], held=False),
    ],
    "terminal shared with a pipeline": [
        Step("lock a sh -c 'ask >&2; echo; read _ <gate' | { read; ask; echo >gate; }\n", ["sure?"]),
        Step("one\n", ["got one", "sure?"]),
        Step("two\n", ["got two", OK]),
    ],
    "Ctrl-Z and fg": [
        Step("lock a ask\n", ["sure?"]),
        Step(CTRL_Z, ["$? 148"], held=True),
        Step("fg\nfine\n", ["got fine", OK], held=False),
    ],
    "Ctrl-C in a loop": [
        Step("for i in 1 2; do lock a ask; done\n", ["sure?"]),
        Step(CTRL_C, ["$? 130"], held=False),
    ],
    "Ctrl-C in a script whose command handles it": [
        Step("""bash -c 'lock a sh -c "trap exit INT; echo @ ready; read _"; echo @ next'\n""", ["ready"]),
        Step(CTRL_C, ["$? 130"], held=False),
    ],
    "Ctrl-\\": [Step("ulimit -c 0; lock a ask\n", ["sure?"]), Step(CTRL_BACKSLASH, ["$? 131"], held=False)],
}


class Terminal:
    """The user's end of a terminal."""

    def __init__(self, descriptor: int, shell: int) -> None:
        self._descriptor, self._shell = descriptor, shell
        self._unread = self._shown = b""

    def type(self, keys: str, count: int) -> list[str]:
        """Type keys, and return the next `count` marked lines, sorted."""
        os.write(self._descriptor, keys.encode())
        lines: list[str] = []
        while len(lines) < count:
            while b"\n" not in self._unread:
                assert select.select([self._descriptor], [], [], TIMEOUT)[0], f"hangs after {self._shown!r}"
                data = os.read(self._descriptor, 4096)
                self._unread, self._shown = self._unread + data, self._shown + data
            line, _, self._unread = self._unread.partition(b"\n")
            if b"@ " in line and b"lock " not in line:  # bash also prints the command lines of jobs
                lines.append(line.partition(b"@ ")[2].decode(errors="backslashreplace").strip())
        if keys == CTRL_Z:
            # The prompt proves only that the shell's child has stopped. Its descendants could still read the next keys.
            wait_until(lambda: all(map(is_stopped, set(processes_in_session(self._shell)) - {self._shell})))
        return sorted(lines)


def processes_in_session(session: int) -> Iterator[int]:
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with suppress(ProcessLookupError):
            if os.getsid(pid) == session:
                yield pid


def is_stopped(pid: int) -> bool:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"


@contextmanager
def shell_in(folder: Path, lock: str) -> Iterator[Terminal]:
    """Start bash on a new terminal, in a folder with the scripts of `FILES` and with `lock`."""
    folder.mkdir()
    os.mkfifo(folder / "gate")
    for name, text in (FILES | {"lock": f"#!/bin/sh\nname=$1; shift; exec {lock}\n"}).items():
        (folder / name).write_text(text)
        (folder / name).chmod(0o755)
    environment = {"PATH": f".:{os.environ['PATH']}", "PYTHONPATH": str(ROOT), "PS1": "@ \\\\$? $?\\n"}
    ours, theirs = pty.openpty()
    subprocess.run(["stty", "-echo"], stdin=theirs, check=True)
    bash = [
        "env",
        "--default-signal",
        "setsid",
        "--ctty",
        "bash",
        "--norc",
        "--noediting",
        "+o",
        "history",
        "-i",
    ]
    with subprocess.Popen(
        bash, stdin=theirs, stdout=theirs, stderr=theirs, cwd=folder, env=environment
    ) as shell:
        os.close(theirs)
        try:
            terminal = Terminal(ours, shell.pid)
            assert terminal.type("", 1) == [OK]
            yield terminal
        finally:
            for pid in processes_in_session(shell.pid):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            os.close(ours)


def raftlog_lock(node: str, prefix: str) -> str:
    return f'{shlex.quote(sys.executable)} -m raftlog lock "{prefix}$name" --node {node} --ttl 1h $LINGER -- "$@"'


def is_flocked(path: Path) -> bool:
    with path.open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def play(terminal: Terminal, steps: list[Step], is_held: Callable[[], bool]) -> list[list[str]]:
    """Type the steps, check the lock and the expected lines after each, and return all lines."""
    transcript = []
    for step in steps:
        lines = terminal.type(step.keys, len(step.lines))
        assert set(lines) >= set(step.lines) - {None}, step.keys
        if step.held:
            assert is_held(), step.keys
        elif step.held is False:
            wait_until(lambda: not is_held())
        transcript.append([] if step.ours else lines)
    return transcript


@pytest.mark.parametrize("situation", SITUATIONS)
def test_both_programs_behave_alike(
    situation: str, node: str, client: BlockingClient, tmp_path: Path
) -> None:
    steps, prefix = SITUATIONS[situation], f"{list(SITUATIONS).index(situation)}-"
    with shell_in(tmp_path / "flock", 'flock "$name" "$@"') as terminal:
        theirs = play(terminal, steps, lambda: is_flocked(tmp_path / "flock" / "a"))
    steps = [step._replace(lines=step.ours or step.lines) for step in steps]
    with shell_in(tmp_path / "raftlog", raftlog_lock(node, prefix)) as terminal:
        ours = play(terminal, steps, lambda: holder_of(client, f"{prefix}a") is not None)
    assert ours == theirs


@pytest.mark.parametrize("shell", ["", "/bin/bash"])
def test_a_command_line_of_flock_with_c_works(shell: str, node: str, tmp_path: Path) -> None:
    arguments = ["-x", "--nb", tmp_path / "a", "-c", "echo $0 | cat; exit 7"]
    environment = os.environ | {"SHELL": shell}
    for program in ["flock"], [sys.executable, "-m", "raftlog", "lock", "--node", node]:
        done = subprocess.run(
            [*program, *arguments],
            cwd=ROOT,
            env=environment,
            capture_output=True,
            timeout=TIMEOUT,
            check=False,
        )
        assert (done.returncode, done.stdout.decode()) == (7, f"{shell or '/bin/sh'}\n")


def test_ctrl_c_while_waiting_ends_the_script(node: str, client: BlockingClient, tmp_path: Path) -> None:
    client.call(Locks.acquire, "busy-a", "someone", "1h")
    with shell_in(tmp_path / "raftlog", raftlog_lock(node, "busy-")) as terminal:
        terminal.type("bash -c 'lock a true; echo @ next'\n", 0)
        wait_until(lambda: client.call(Locks.holding, "busy-a").waiting)
        assert terminal.type(CTRL_C, 1) == ["$? 130"]
    assert not client.call(Locks.holding, "busy-a").waiting


def test_ctrl_c_while_starting_ends_the_script() -> None:
    program = """
import signal
from raftlog.cli import main, plugins
signal.signal(signal.SIGINT, signal.default_int_handler)
plugins.resolve_name = lambda name: signal.raise_signal(signal.SIGINT)
main(["lock", "a", "--", "true"])
"""
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, timeout=TIMEOUT, check=False)
    assert done.returncode == -signal.SIGINT


def test_a_signal_is_forwarded_unless_the_command_has_it(node: str, tmp_path: Path) -> None:
    with shell_in(tmp_path / "raftlog", raftlog_lock(node, "once-")) as terminal:
        assert terminal.type("lock a signals &\n", 2) == [OK, "ready"]
        assert terminal.type("kill -INT -$!\n", 2) == [OK, "SIGINT"]
        # Signals are forwarded in order, so a second SIGINT would come before this signal.
        assert terminal.type("kill -TERM $!\n", 2) == [OK, "SIGTERM"]
        assert terminal.type("kill -WINCH $!; wait $!\n", 1) == ["$? 130"]
