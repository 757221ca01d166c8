"""`Developer`: runs `raftlog cluster` for a project in a folder, edits the files, and reads the terminal."""

import json
import os
import pty
import re
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from contextlib import suppress

from raftlog.server.http.call_runner import MAX_DEADLINE
from tests.support.polling import wait_until
from tests.support.processes import TIMEOUT

_CONTROLLING = "import os, sys; os.login_tty(0); os.execv(sys.executable, [sys.executable, *sys.argv[1:]])"
_OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Developer:
    """Use `with`. The cluster's directory is `data`, and calls go to the first node's HTTP port."""

    def __init__(self, folder, *flags, has_terminal=False, directory="data"):
        self.folder = folder
        self.shown = ""
        self._read_to = 0
        self._url = ""
        command = ["-m", "raftlog", "cluster", *(["--dir", directory] if directory else []), *flags]
        self._terminal, other_end = pty.openpty() if has_terminal else os.pipe()
        self.process = subprocess.Popen(
            [sys.executable, *(["-c", _CONTROLLING] if has_terminal else []), *command],
            cwd=folder,
            env={**os.environ, "TERM": "dumb", "COLUMNS": "500"},
            stdin=other_end if has_terminal else subprocess.DEVNULL,
            stdout=other_end,
            stderr=other_end,
        )
        os.close(other_end)
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def __enter__(self):
        try:
            self._url = self.expect(r"The console, on any node: (\S+)\s")[1]
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.process.terminate()
        self.finish()

    def finish(self):
        """Wait for the command's end, and return its exit code."""
        code = self.process.wait(TIMEOUT)
        if self._terminal is not None:
            self._reader.join(TIMEOUT)
            os.close(self._terminal)
            self._terminal = None
        return code

    def expect(self, pattern):
        """Wait until the terminal shows the pattern after the last match, and return the match."""

        def find():
            is_running = self._reader.is_alive()
            found = re.compile(pattern).search(self.shown, self._read_to)
            assert found or is_running, self.shown
            return found

        try:
            found = wait_until(find)
        except AssertionError as error:
            raise AssertionError(f"expected {pattern!r} at the end of:\n{self.shown}") from error
        self._read_to = found.end()
        return found

    def wait_for(self, *texts):
        """Wait until the terminal has shown all these texts, in any order."""
        for text in texts:
            self._read_to = 0
            self.expect(re.escape(text))

    def type(self, line):
        os.write(self._terminal, f"{line}\n".encode())

    def edit(self, file, old, new):
        """Save a change as editors do, through a rename."""
        path = self.folder / file
        text = path.read_text()
        assert old in text, old
        path.with_suffix(".tmp").write_text(text.replace(old, new))
        path.with_suffix(".tmp").replace(path)

    def reload(self, file, old, new):
        """Save a change that must be deployed."""
        self.edit(file, old, new)
        assert self.expect("reloaded in|not reloaded")[0] == "reloaded in", self.shown

    def call(self, method, **arguments):
        """Return a call's result, or the message of its error."""
        # A call may wait for a whole reload, which takes longer than the default timeout on a busy host.
        url = f"{self._url}/v1/{method}?timeout={MAX_DEADLINE:g}"
        try:
            response = _OPENER.open(url, json.dumps(arguments).encode(), TIMEOUT)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            body = json.load(response)
        return body.get("result", body.get("message"))

    def _read(self):
        with suppress(OSError):
            while chunk := os.read(self._terminal, 1 << 16):
                self.shown += chunk.decode(errors="replace").replace("\r", "")
