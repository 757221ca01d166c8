"""Runs the tests against random mutants of conditions and calls: `python -m tests.mutation.random_mutants`.

All mutants are compiled in at once, each behind a switch. A first run with all switches off records the tests in which
each mutant would change a value. Each mutant then runs those tests in a fork, the cheapest first, until a test fails.
"""

import argparse
import ast
import importlib
import inspect
import multiprocessing
import re
import signal
import sys
import textwrap
import time
import tomllib
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from jepsen_like.mutants.mutant import Mutant
from jepsen_like.mutants.patching import planted, resolve_function

TABLE = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
_BOUNDARIES = {ast.Lt: ast.LtE, ast.LtE: ast.Lt, ast.Gt: ast.GtE, ast.GtE: ast.Gt}
_OPPOSITES = {"min": "max", "max": "min", "any": "all", "all": "any"}


class Switches(ast.NodeTransformer):
    """Rewrites functions so that any mutant can be switched on. A mutant's number is its position in `names`."""

    def __init__(self) -> None:
        self.names: list[str] = []
        self.active: int | None = None
        self.reached: set[int] = set()
        self._function = ""
        self._forced: dict[ast.AST, tuple[bool, ...]] = {}

    def rewrite(self, module_name: str, pattern: str) -> Iterator[Mutant]:
        """Yield the edits of a module's functions whose qualified names match `pattern`."""
        module = importlib.import_module(module_name)
        vars(module)["_mutated_value"] = self._choose
        for name in filter(re.compile(pattern).search, _functions(ast.parse(inspect.getsource(module)))):
            self._function, where = name, f"{module_name}:{name}"
            old = textwrap.dedent(inspect.getsource(resolve_function(where)))
            new = ast.unparse(self.visit(ast.parse(old)))
            yield Mutant(name=name, kind="safety", what="", where=where, old=old, new=new)

    def _choose(self, number: int, original: object, mutated: object) -> object:
        if bool(original) is mutated:
            return original
        self.reached.add(number)
        return mutated if number == self.active else original

    def visit(self, node: Any) -> Any:
        match node:
            case ast.Assert() | ast.Constant():
                return node
            case ast.If() | ast.IfExp():
                self._forced[node.test] = True, False
            case ast.comprehension():
                self._forced |= dict.fromkeys(node.ifs, (True,))
            case ast.BoolOp():  # the neutral value drops an operand
                self._forced |= dict.fromkeys(node.values, (isinstance(node.op, ast.And),))
            case ast.Compare() | ast.UnaryOp(op=ast.Not()):
                self._forced.setdefault(node, (True, False))
        text = ast.unparse(node) if node in self._forced or isinstance(node, ast.Expr | ast.Call) else ""
        result: Any = self.generic_visit(node)
        match node:
            case ast.Expr(value=ast.Call() | ast.Await()):
                return ast.If(
                    self._switch(text, "skipped", ast.Constant(True), ast.Constant(False)), [node], []
                )
            case ast.Call(func=ast.Name(id=name)) if name in _OPPOSITES:
                node.func = self._switch(text, _OPPOSITES[name], node.func, ast.Name(_OPPOSITES[name]))
            case ast.Compare(ops=[operator]) if type(operator) in _BOUNDARIES:
                moved = ast.Compare(node.left, [_BOUNDARIES[type(operator)]()], node.comparators)
                result = self._switch(text, "off by one", node, moved)
        for value in self._forced.get(node, ()):
            result = self._switch(text, str(value), result, ast.Constant(value))
        return result

    def _switch(self, text: str, change: str, original: ast.expr, mutated: ast.expr) -> ast.expr:
        name = f"{self._function}: {text[:60]} -> {change}"
        while name in self.names:
            name += " again"
        self.names.append(name)
        return ast.Call(
            ast.Name("_mutated_value"), [ast.Constant(len(self.names) - 1), original, mutated], []
        )


def _functions(scope: ast.Module | ast.ClassDef) -> Iterator[str]:
    for node in scope.body:
        if isinstance(node, ast.ClassDef):
            yield from (f"{node.name}.{name}" for name in _functions(node))
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node.name


class Campaign:
    """A pytest plugin that runs the collected tests against each mutant, and prints the verdicts."""

    def __init__(self, switches: Switches, mutants: list[str], seconds: float) -> None:
        self._switches, self._mutants, self._seconds = switches, mutants, seconds

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        runs = _in_fork(lambda: [self._run(item, 60) for item in session.items])
        if not runs or None in runs or session.testsfailed:
            pytest.exit("the tests fail without a mutant: run them with pytest", 2)
        tests = sorted(zip(runs, session.items, strict=True), key=lambda test: test[0][0])
        survivors = []
        for name in self._mutants:
            number = self._switches.active = self._switches.names.index(name)
            reaching = [(seconds, item) for (seconds, reached), item in tests if number in reached]
            verdict = _in_fork(self._verdict, reaching) or "killed by a hang or crash"
            if verdict.startswith("survived"):
                survivors.append(name)
            print(f"{name}\t{verdict}\t{TABLE['survivors'].get(name, '')}", flush=True)
        unlisted = set(survivors) - TABLE["survivors"].keys()
        summary = (
            f"{len(survivors)} of {len(self._mutants)} mutants survived, {len(unlisted)} without a reason"
        )
        pytest.exit(summary, int(bool(unlisted)))

    def _verdict(self, tests: list[tuple[float, pytest.Item]]) -> str:
        for count, (seconds, item) in enumerate(tests):
            if time.process_time() > self._seconds:
                return f"survived {count} of {len(tests)} tests"
            if self._run(item, 2 + 4 * seconds) is None:
                return f"killed by {item.name}"
        return f"survived all {len(tests)} tests"

    def _run(self, item: pytest.Item, max_seconds: float) -> tuple[float, set[int]] | None:
        """Return a test's CPU time and the mutants that it has reached, or None if the test fails."""
        signal.setitimer(signal.ITIMER_PROF, max_seconds)  # the signal ends the process
        self._switches.reached, began = set(), time.process_time()
        item.ihook.pytest_runtest_protocol(item=item, nextitem=None)
        return None if item.session.testsfailed else (time.process_time() - began, self._switches.reached)

    def pytest_report_teststatus(self) -> tuple[str, str, str]:
        return "", "", ""


def _in_fork(function: Callable[..., Any], *arguments: object) -> Any:
    """Return the result of a call in a child process, or None if the child dies."""
    reader, writer = multiprocessing.Pipe(duplex=False)
    child = multiprocessing.get_context("fork").Process(target=lambda: writer.send(function(*arguments)))
    with writer:
        child.start()
    try:
        return reader.recv()
    except EOFError:
        return None
    finally:
        child.kill()
        child.join()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tests", nargs="*", default=TABLE["tests"])
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--count", type=int, default=200)
    parser.add_argument("--only", default="", help="a regular expression for the names of mutants")
    parser.add_argument(
        "--seconds", type=float, default=30, help="the CPU time after which a mutant survives"
    )
    options, switches = parser.parse_args(), Switches()
    edits = [edit for target in TABLE["functions"].items() for edit in switches.rewrite(*target)]
    # Each name has its own rank, so that a change of the source keeps the rest of the sample.
    ranked = sorted(switches.names, key=lambda name: Random(f"{options.seed} {name}").random())
    mutants = [name for name in ranked if re.search(options.only, name)][: options.count]
    print(f"{len(mutants)} of {len(ranked)} possible mutants")
    with planted(*edits):
        arguments = ["-q", "--tb=no", "--assert=plain", "-m", "not (real or slow or accept)", *options.tests]
        return pytest.main(arguments, [Campaign(switches, sorted(mutants), options.seconds)])


if __name__ == "__main__":
    sys.exit(main())
