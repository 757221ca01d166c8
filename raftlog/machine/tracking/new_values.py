"""`NewValues`: lets savepoints restore the values that a command has stored, which log no writes until the commit.

A block needs an image of each such value. An image of all values at each start would make a loop of blocks quadratic.
So older values get a tripwire, and are imaged only if the command changes them again. No result depends on which
values have a tripwire.
"""

import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain
from typing import Any

from raftlog.machine.tracking.adoption import StoredNodes
from raftlog.machine.tracking.commit import Commit
from raftlog.machine.tracking.container_trackers import NodeTracker
from raftlog.machine.tracking.containers import Tracked, undo_splice
from raftlog.machine.tracking.heaps import track_heaps
from raftlog.machine.tracking.object_image import ObjectImage
from raftlog.machine.tracking.objects import log_writes
from raftlog.machine.tracking.tripwires import WIRED, arm, disarm, trip
from raftlog.machine.tracking.undo_log import Write
from raftlog.machine.tracking.value_tree import form_of
from raftlog.machine.values.object_fields import SCALAR_TYPES

MIN_EXPOSED = 16
"""The size of an image below which no value gets a tripwire."""


class NewValues:
    """The new values of one call.

    Invariant: each node that the first `_scanned` writes have stored is armed, or can be reached from `_exposed`
    without passing through an armed node.
    """

    def __init__(self, nodes: StoredNodes, helpers: NodeTracker) -> None:
        self._nodes = nodes
        self._helpers = helpers
        self._scanned = 0
        self._exposed: list[Any] = []
        self._armed: dict[int, Any] = {}
        self._logged = Counter[int]()
        """How often the scanned writes refer to each value, by id."""
        self._blocks: list[list[ObjectImage]] = []
        """The images of each open block, oldest first."""
        self._max_exposed = MIN_EXPOSED

    @contextmanager
    def block(self, assigned: Sequence[Any]) -> Iterator[None]:
        """Undo the logged writes of a block that raises, and its changes of new values and of `assigned` values."""
        mark = self._scan()
        image = ObjectImage([*self._exposed, *assigned], self._is_watched)
        if len(image) > self._max_exposed:
            del image
            self._arm(assigned)
            image = ObjectImage([*self._exposed, *assigned], self._is_watched)
            self._max_exposed = MIN_EXPOSED + 2 * len(image)
        self._blocks.append(images := [image])
        try:
            yield
        except BaseException:
            if self._close(images):
                self._undo(mark, images)
            raise
        self._close(images)

    def release(self) -> None:
        """Make all values plain again. A block that ends later, as in an abandoned generator, then undoes nothing."""
        self._blocks.clear()
        for value in self._armed.values():
            disarm(value)
        self._armed.clear()

    def _close(self, images: list[ObjectImage]) -> bool:
        count, self._blocks = len(self._blocks), [each for each in self._blocks if each is not images]
        return len(self._blocks) < count

    def _undo(self, mark: int, images: list[ObjectImage]) -> None:
        log = self._nodes.log
        self._logged.subtract(_references(log.writes[mark : self._scanned]))
        self._scanned = min(self._scanned, mark)
        log.undo(mark)
        for image in reversed(images):
            for key in filter(self._armed.__contains__, image.references()):  # armed by an inner block
                trip(self._armed[key])
            image.restore()

    def _scan(self) -> int:
        """Expose what the latest writes have stored, and return the number of all writes."""
        writes = self._nodes.log.writes[self._scanned :]
        (scan := Commit(self._nodes)).collect(writes, self._helpers)
        added = (value for _, _, change in scan.changes.values() for value in change.added)
        self._exposed += (value for value in added if type(value) not in SCALAR_TYPES)
        self._logged.update(_references(writes))
        self._scanned += len(writes)
        return self._scanned

    def _arm(self, assigned: Sequence[Any]) -> None:
        """Give a tripwire to each exposed node that cannot be changed without tripping it."""
        track_heaps()
        found = {0: [], **self._find_nodes([*self._exposed, *assigned])}  # the first measures this function
        self._exposed = []
        counts = dict(zip(found, map(sys.getrefcount, found.values()), strict=True))
        del found[0]
        for key, node in found.items():
            cls: Any = type(node)
            if cls in WIRED:
                # Only its place in the state may refer to a container. Any other reference might be a bound method.
                can_arm = counts[key] - counts[0] - self._logged[key] <= 1
            elif can_arm := bool(getattr(form_of(cls), "names", ())):
                log_writes(cls)
            if can_arm:
                self._armed[key] = node
                arm(node, self._expose)
            else:
                self._exposed.append(node)

    def _find_nodes(self, waiting: list[Any]) -> dict[int, Any]:
        """Return the nodes within some values that neither log their writes nor are armed, by id."""
        found: dict[int, Any] = {}
        while waiting:
            if (form := form_of(type(value := waiting.pop()))) is None or isinstance(value, Tracked):
                continue
            if (key := id(value)) not in found and not self._is_watched(value):
                if form.is_node:
                    found[key] = value
                waiting += form.parts(value)
        return found

    def _is_watched(self, value: Any) -> bool:
        return id(value) in self._armed or id(value) in self._nodes.objects

    def _expose(self, node: Any) -> None:
        del self._armed[id(node)]
        self._exposed.append(node)
        image = ObjectImage([node], self._is_watched)
        for images in self._blocks:
            images.append(image)


def _references(writes: Iterable[Write]) -> Iterator[int]:
    """Yield an id for each reference from these writes to a list's items or to an object's fields."""
    for write in writes:
        if write[0] is undo_splice:
            yield from map(id, () if write[3] is write[4] else chain(write[3], write[4]))
        elif isinstance(getattr(write[0], "__self__", None), NodeTracker):
            yield from map(id, write[2])
