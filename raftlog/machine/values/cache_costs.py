"""`CacheCosts`: finds the caches that calls spend much time on rebuilding. No result depends on the measurements."""

from collections.abc import Callable
from typing import Final

from raftlog.core.ids import Micros

_ALLOWANCE: Final[Micros] = 250
"""The time per call that filling a cache may take without being noticed."""
_MAX_EXCESS: Final[Micros] = 50_000
_MAX_PER_CALL: Final[Micros] = _MAX_EXCESS // 5
"""The max that one call adds to the excess, because the host may have stalled."""
_WARNING_SPAN: Final[Micros] = 3_600_000_000


class CacheCosts:
    """A leaky bucket for each cache of a state machine, which overflows into a warning."""

    def __init__(self, clock: Callable[[], Micros]) -> None:
        self.clock = clock
        self.on_warning: Callable[[str], None] = lambda text: None
        """Called, on the thread of the call, when a cache has become costly."""
        self._excess: dict[str, Micros] = {}
        self._costly: dict[str, tuple[Micros, Micros]] = {}
        """For each costly cache, the end of its warning and the time that its last costly call has spent."""

    def record(self, name: str, took: Micros) -> None:
        """Record the time that one call has spent on filling the cache `Class.member`."""
        excess = self._excess.pop(name, 0) + min(took - _ALLOWANCE, _MAX_PER_CALL)
        if excess >= _MAX_EXCESS:
            now = self.clock()
            is_new = name not in self._costly or self._costly[name][0] <= now
            self._costly[name] = now + _WARNING_SPAN, took
            if is_new:
                self.on_warning(_warning(name, took))
        elif excess > 0:
            self._excess[name] = excess

    def warnings(self) -> list[str]:
        """Return a sentence for each cache that was costly in the last hour. Any thread may call this."""
        costly = sorted(self._costly.copy().items())
        return [_warning(name, took) for name, (until, took) in costly if self.clock() < until]


def _warning(name: str, took: Micros) -> str:
    return (
        f"the cache {name} takes {took / 1000:.1f} ms to rebuild, and every command empties it: keep its data in an "
        "annotated attribute or a Table that your commands update, or in your module if the data never changes "
        "(`raftlog docs state-machines#caches`)"
    )
