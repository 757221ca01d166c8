"""The default workload of `simulate`: random calls generated from the type annotations of the state machine.

Before each run, a few generated command logs are checked without a cluster, which is faster and finds most bugs.
"""

from contextlib import suppress
from random import Random
from types import TracebackType
from typing import Self

from jepsen_like.sim.verdict import Outcome, Run
from jepsen_like.user.client import NoSingleShard, SimulatedClient
from jepsen_like.user.user_code import Invariant
from raftlog.checks.determinism import check_generated
from raftlog.checks.generate.calls import CallGenerator, decode_call
from raftlog.checks.generate.logs import Coverage, GeneratedLog, has_large_number
from raftlog.checks.replicas import Replicas
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine

LOGS_PER_SEED = 4
"""The number of generated command logs to check before each run."""
_SHARED_KEY = "drawn calls"
"""The key in `SimulatedClient.shared` under which the clients of a run share the call generator."""
_REUSE_PROBABILITY = 0.7
"""The probability that a call is taken from the logs checked before the run, instead of being newly generated."""


class GeneratedWorkload:
    """A workload of generated calls, together with the checks that precede each run.

    Use as a context manager, which keeps the replay subprocesses alive.
    """

    def __init__(
        self, machine: type[StateMachine], invariant: Invariant | None, *, another_process: bool
    ) -> None:
        hash_seeds = None if another_process else ()
        self._machine = machine
        self._replicas = Replicas(machine, (), hash_seeds, invariant=invariant, is_observed=True)
        self._commands: list[bytes] = []
        """The commands of the current seed's logs, none of which raised an undeclared exception there."""
        self._long_loops: set[str] = set()
        """The names of methods that ran too long when given large numbers. The workload skips such calls."""

    def __enter__(self) -> Self:
        self._replicas.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._replicas.__exit__(kind, error, trace)

    @property
    def output(self) -> str:
        """What the state machine printed in the last log that was checked. After a failure, that log is shrunk."""
        return self._replicas.output

    def warnings(self, coverage: Coverage) -> list[str]:
        """Return warnings about the parts of the state machine that the generated calls never reached."""
        assert issubclass(self._replicas.machine, Machine), "generated calls need a `Machine` subclass"
        return coverage.warnings(self._replicas.machine)

    def check(self, seed: int, coverage: Coverage) -> tuple[Run, BaseException | None] | None:
        """Generate and check the command logs of a seed, and add their coverage to `coverage`.

        Returns:
            A failed `Run` and the exception that caused the failure, or None if the logs show no defect.
        """
        logs: list[GeneratedLog] = []
        failure = check_generated(
            self._replicas, [f"{seed}/{number}" for number in range(LOGS_PER_SEED)], logs=logs
        )
        self._commands = [body for generated in logs for body in generated.commands]
        # Nothing carries over to the next seed, which may run alone or in another worker.
        self._long_loops = {name for generated in logs for name in generated.long_loops}
        for generated in logs:
            coverage.add(generated.reached)
        coverage.add(Coverage(stopped_early=self._replicas.stopped_early))
        self._replicas.stopped_early.clear()
        if failure is None:
            return None
        defect, log = failure
        problem = defect.problem + self._replicas.source(log, defect)
        return run_without_cluster(seed, defect.kind, problem), defect.cause

    async def workload(self, client: SimulatedClient, random: Random) -> None:
        """Make one call: either the next command of the checked logs, or a newly generated call.

        The result is fed back to the generator, which all clients of a run share.
        """
        assert issubclass(self._machine, Machine), "generated calls need a `Machine` subclass"
        if _SHARED_KEY not in client.shared:
            client.shared[_SHARED_KEY] = (
                CallGenerator(self._machine, Random(random.random())),
                iter(self._commands),
            )
        generator, checked_commands = client.shared[_SHARED_KEY]
        body = next(checked_commands, None) if random.random() < _REUSE_PROBABILITY else None
        method, arguments = generator.generate_any() if body is None else decode_call(self._machine, body)
        if body is None and method.name in self._long_loops and has_large_number(arguments):
            return
        with suppress(NoSingleShard):  # generated keys may be in different shards
            if method.call.merge is not None:
                results = [await client.call(method.without_conversion(), *arguments)]
            else:
                results = await client.call_all_shards(method.without_conversion(), *arguments)
            for result in results:
                generator.add_decoded_result(result)


def run_without_cluster(seed: int, oracle: str = "", problem: str = "") -> Run:
    """Return the result of a check that needed no cluster. The run has failed if `oracle` names a check."""
    outcome: Outcome = "failed" if oracle else "passed"
    return Run(
        seed=seed, tier="node", outcome=outcome, oracle=oracle, problem=problem, trace="", span=0, events=0
    )
