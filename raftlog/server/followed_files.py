"""`FollowedFiles`: reloads the certificates and the access list of a running server when their files change."""

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path

from raftlog.transport.watched_files import WatchedFiles

CHECK_SECONDS = 0.5


class _Followed:
    """Files that are applied together."""

    def __init__(self, what: str, paths: Sequence[Path], apply: Callable[[], None]) -> None:
        self.what = what
        self.apply = apply
        self.watched = WatchedFiles(paths)
        self.must_apply = False
        self.problem = ""


class FollowedFiles:
    """Files that are applied once they have been at rest for half a second: a certificate and its key come one by one.

    Invariant: files that cannot be applied leave in force what was applied last.
    """

    def __init__(self, log: Callable[[str], None]) -> None:
        """`log` writes a line to the log."""
        self._log = log
        self._followed: list[_Followed] = []

    def add(self, what: str, paths: Sequence[Path], apply: Callable[[], None]) -> None:
        """Call `apply` after each change of these files. A ValueError says why they cannot be used."""
        self._followed.append(_Followed(what, paths, apply))

    @property
    def problems(self) -> tuple[str, ...]:
        """One sentence for each set of files that cannot be applied as it is now."""
        return tuple(followed.problem for followed in self._followed if followed.problem)

    async def follow(self) -> None:
        """Look for changes until cancelled, if any files were added."""
        while self._followed:
            await asyncio.sleep(CHECK_SECONDS)
            for followed in self._followed:
                if followed.watched.have_changed():
                    followed.must_apply = True
                elif followed.must_apply:
                    followed.must_apply = False
                    self._apply(followed)

    def _apply(self, followed: _Followed) -> None:
        try:
            followed.apply()
        except ValueError as error:
            followed.must_apply = True  # it may have been for lack of memory or open files, which passes
            problem = f"{followed.what} stay as they were, for the new ones cannot be used: {error}"
            if problem != followed.problem:
                followed.problem = problem
                self._log(problem)
        else:
            followed.problem = ""
            self._log(f"{followed.what} were read again")
