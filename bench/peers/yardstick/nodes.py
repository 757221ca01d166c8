"""`YardstickNodes`: starts the primary and the replicas of the yardstick."""

from bench.harness.process_group import ProcessGroup
from bench.harness.processes import Child, ChildFailed, python


class YardstickNodes(ProcessGroup):
    """The pipeline's three processes."""

    name = "yardstick"

    def start(self) -> None:
        replicas = [self._start(name) for name in ("replica-1", "replica-2")]
        self.addresses = (self._start("primary", *replicas),)

    @property
    def processes(self) -> dict[str, int]:
        """Process ids by name, the primary first."""
        return {node.name: node.pid for node in reversed(self._nodes.values())}

    def stop(self) -> None:
        """Shut down the primary first, and then the replicas."""
        self.applied()

    def applied(self) -> dict[str, int]:
        """Shut down all three processes, and return how many commands each has applied."""
        counts: dict[str, int] = {}
        for node in reversed(self._nodes.values()):
            node.close_stdin()
            counts[node.name] = int(node.expect("applied"))
            if code := node.wait():
                raise ChildFailed(f"{node.name} ended with exit code {code}")
        return counts

    def _start(self, name: str, *replicas: str) -> str:
        home = self._directory / name
        home.mkdir(parents=True)
        command = python("bench.peers.yardstick.server", str(home), *replicas, profile=self._profile_of(name))
        node = Child(name, command, home / "stderr")
        self._nodes[name] = node
        return f"127.0.0.1:{node.expect('ready')}"
