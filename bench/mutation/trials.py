"""Try the mutants on standard input against the tests. This changes files, so it must run in a copy of the checkout.

Theory of operation: one run without a mutant records which tests pass, what they cost, and which lines they execute. A
mutant then meets only tests that execute its line, until one fails.

Importing and collecting the tests takes far longer than most kills. So one pytest session forks for each mutant, and
the fork replaces the code of the mutated function. Only a mutant outside functions is written to its file, and gets a
session of its own. A kill in a function counts only if its test also passes alone without the mutant.

Usage: python -m bench.mutation.trials FOLDER_OF_COVERAGE SECONDS TEST_PATH ...
"""

import ast
import contextlib
import gc
import importlib
import importlib.util
import json
import os
import pickle
import resource
import signal
import sys
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any, NamedTuple

import pytest
from hypothesis import HealthCheck, Phase, settings

from bench.mutation.__main__ import PACKAGES

STORED_BYTES = "tests/unit/protocol/test_encoding_vectors.py"
"""These tests compare with bytes that the code has made. They notice a change, but not whether it breaks a rule."""
PYTEST_OPTIONS = ("--hypothesis-profile=mutation", "--tb=no", "--assert=plain", "-p", "no:cacheprovider")
MAX_MEMORY_BYTES = 8 << 30
"""A mutant can turn a product into a power, and must not fill the machine's memory."""
IMPORT_LIMIT_S = 60
"""The CPU time for importing and collecting the tests, because a mutant can loop endlessly while it is imported."""
LIMIT_REACHED = "the limit of time or memory"
SURVIVED = ""
"""Stands in for the killer of a mutant that nothing has killed."""
OUTPUT = os.fdopen(os.dup(sys.stdout.fileno()), "w", buffering=1)
"""Standard output, which pytest does not capture."""


@dataclass(frozen=True)
class Mutant:
    number: int
    path: str
    line: int
    source: str

    @cached_property
    def original(self) -> str:
        return Path(self.path).read_text(encoding="utf-8")

    @cached_property
    def statements(self) -> list[ast.stmt]:
        """The statements that contain the mutated line, the outermost first."""
        nodes = [node for node in ast.walk(ast.parse(self.original)) if isinstance(node, ast.stmt)]
        return [node for node in nodes if node.lineno <= self.line <= node.end_lineno]

    @property
    def is_in_function(self) -> bool:
        return any(isinstance(node, ast.FunctionDef) and node.body[0].lineno <= self.line for node in self.statements)

    def describe(self) -> str:
        pairs = zip(self.original.splitlines(), self.source.splitlines(), strict=False)
        before, after = next(pair for pair in pairs if pair[0] != pair[1])
        return f"{self.path}:{self.line}\n    - {before.strip()}\n    + {after.strip()}"


@dataclass(frozen=True)
class RecordedTest:
    """A test that passes without a mutant, with the lines that it executes in each file."""

    name: str
    cpu_s: float
    lines: dict[str, set[int]] = field(default_factory=dict)


class Recording(NamedTuple):
    """The result of the run without a mutant: the tests that pass, and the modules that were imported by its end."""

    tests: list[RecordedTest]
    modules: list[str]


class Session:
    """A pytest plug-in that collects the tests, and then calls ``work`` instead of running them."""

    def __init__(self, work: Callable[[Session], Any]) -> None:
        self.work = work
        self.result = None
        self.items: dict[str, pytest.Item] = {}
        self.outcomes: set[str] = set()

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        self.items = {item.nodeid: item for item in session.items if not item.nodeid.startswith(STORED_BYTES)}
        if not session.testsfailed:
            self.result = self.work(self)
        return True

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.outcomes.add(report.outcome)

    def run(self, names: Sequence[str]) -> Iterator[bool]:
        """Yield whether each test passes. A test runs only when its outcome is requested."""
        # pytest needs to know the next test, so that it keeps the fixtures that both share.
        for name, next_name in zip(names, [*names[1:], None], strict=False):
            item = self.items[name]
            self.outcomes.clear()
            item.config.hook.pytest_runtest_protocol(item=item, nextitem=self.items.get(next_name))
            yield self.outcomes == {"passed"}


def run_session(paths: Sequence[str], work: Callable[[Session], Any]) -> Any:
    """Collect the tests in ``paths``, and return the result of ``work``, or None if they cannot be imported."""
    session = Session(work)
    with open(os.devnull, "w") as sink, contextlib.redirect_stdout(sink), contextlib.redirect_stderr(sink):
        pytest.main([*PYTEST_OPTIONS, *paths], plugins=[session])
    return session.result


def call_in_fork(function: Callable[..., Any], *arguments: Any) -> Any:
    """Return what the function returns in a fork of this process, or ``LIMIT_REACHED`` if a signal ends the fork."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            with open(writer, "wb") as pipe:
                pickle.dump(function(*arguments), pipe)
        except BaseException:  # a fork must never return to its caller
            traceback.print_exc(file=OUTPUT)
        os._exit(0)

    os.close(writer)
    with open(reader, "rb") as pipe:
        answer = pipe.read()
    _, status = os.waitpid(child, 0)
    return LIMIT_REACHED if os.WIFSIGNALED(status) else pickle.loads(answer)


def record_tests(session: Session) -> Recording:
    """Run all tests without a mutant, and record the CPU time and the executed lines of those that pass."""
    import coverage  # noqa: PLC0415  `main` adds its folder to the search path

    tracer = coverage.Coverage(data_file=None, include=[f"{package}/*" for package in PACKAGES])
    names = list(session.items)
    outcomes = session.run(names)
    tests = {}
    with tracer.collect():
        for name in names:
            tracer.switch_context(name)
            start_s = time.process_time()
            if next(outcomes):
                tests[name] = RecordedTest(name, time.process_time() - start_s)
            else:
                print(f"left out, because it does not pass without a mutant: {name}", file=OUTPUT)

    data = tracer.get_data()
    for path in data.measured_files():
        relative_path = os.path.relpath(path)
        for line, contexts in data.contexts_by_lineno(path).items():
            for name in tests.keys() & contexts:
                tests[name].lines.setdefault(relative_path, set()).add(line)
    return Recording(list(tests.values()), list(sys.modules))


def select_tests(mutant: Mutant, tests: list[RecordedTest]) -> list[RecordedTest]:
    """Return the tests that can notice the mutant, in the order in which to try them."""
    if mutant.is_in_function:
        # The coverage data may have only the first line of a statement that spans several.
        lines = {mutant.line, mutant.statements[-1].lineno}
        tests = [test for test in tests if lines & test.lines.get(mutant.path, set())]

    # Cheap tests come first. Of those that execute the same lines of the file, the n-th counts as n times as costly,
    # because it is less likely to notice anything new.
    num_alike: Counter[frozenset[int]] = Counter()
    ranks = {}
    for test in sorted(tests, key=lambda test: test.cpu_s):
        executed = frozenset(test.lines.get(mutant.path, ()))
        num_alike[executed] += 1
        ranks[test.name] = test.cpu_s * num_alike[executed]
    return sorted(tests, key=lambda test: ranks[test.name])


def find_killer(session: Session, tests: list[RecordedTest], limit_s: float) -> str:
    """Return the name of the first test that fails, or ``SURVIVED`` if none does within ``limit_s`` of CPU time."""
    resource.setrlimit(resource.RLIMIT_DATA, (MAX_MEMORY_BYTES, MAX_MEMORY_BYTES))
    end_s = time.process_time() + limit_s

    outcomes = session.run([test.name for test in tests])
    for test in tests:
        # The signal ends an endless loop. The margin covers fixtures that another test had built during the recording.
        signal.setitimer(signal.ITIMER_PROF, 5 + 5 * test.cpu_s)
        if not next(outcomes):
            return test.name
        if time.process_time() > end_s:
            break
    return SURVIVED


def replace_code(functions: list[FunctionType], code: CodeType) -> None:
    """Replace each function's code with the definition in ``code`` that has the same name and first line."""
    for constant in code.co_consts:
        if isinstance(constant, CodeType):  # a nested function or class
            replace_code(functions, constant)

    for function in functions:
        old_code = function.__code__
        if old_code.co_qualname == code.co_qualname and old_code.co_firstlineno == code.co_firstlineno:
            function.__code__ = code


def find_functions() -> dict[str, list[FunctionType]]:
    """Return all functions that exist in this process, by the path of their file."""
    gc.unfreeze()  # ``get_objects`` leaves out frozen objects
    functions: dict[str, list[FunctionType]] = {}
    for candidate in gc.get_objects():
        if type(candidate) is FunctionType:
            functions.setdefault(candidate.__code__.co_filename, []).append(candidate)
    gc.freeze()
    return functions


def try_in_functions(mutants: list[Mutant], tests: list[RecordedTest], limit_s: float, session: Session) -> list[str]:
    """Try the mutants that lie inside functions, and return what has killed each."""
    functions = find_functions()

    def passes_alone(name: str) -> bool:
        return next(session.run([name]))

    def try_mutant(mutant: Mutant, selected: list[RecordedTest]) -> str:
        path = os.path.abspath(mutant.path)
        replace_code(functions.get(path, []), compile(mutant.source, path, "exec"))
        return find_killer(session, selected, limit_s)

    killers = []
    trusted_killers = {SURVIVED, LIMIT_REACHED}
    for mutant in mutants:
        selected = select_tests(mutant, tests)

        # A test that also fails alone without the mutant proves nothing, so the trial is repeated without it.
        while (killer := call_in_fork(try_mutant, mutant, selected)) not in trusted_killers:
            if call_in_fork(passes_alone, killer) is True:  # ``LIMIT_REACHED`` is no pass
                trusted_killers.add(killer)
                break
            selected = [test for test in selected if test.name != killer]

        report(mutant, killer, len(selected))
        killers.append(killer)
    return killers


def try_in_file(mutant: Mutant, tests: list[RecordedTest], limit_s: float) -> str:
    """Try a mutant that takes effect when its module is imported, and return what has killed it."""
    selected = select_tests(mutant, tests)
    paths = sorted({test.name.partition("::")[0] for test in selected})

    def work(session: Session) -> str:
        # A mutated constant can be part of a test's name, so some recorded tests may not exist now.
        return find_killer(session, [test for test in selected if test.name in session.items], limit_s)

    def import_and_test() -> str | None:
        signal.setitimer(signal.ITIMER_PROF, IMPORT_LIMIT_S)
        return run_session(paths, work)

    original = mutant.original
    write_module(mutant.path, mutant.source)
    killer = call_in_fork(import_and_test)
    write_module(mutant.path, original)

    if killer is None:
        killer = "the import of the code"
    report(mutant, killer, len(selected))
    return killer


def write_module(path: str, source: str) -> None:
    Path(path).write_text(source, encoding="utf-8")
    # Python would take the old bytecode if the file has the same size and was written in the same second.
    Path(importlib.util.cache_from_source(path)).unlink(missing_ok=True)


def report(mutant: Mutant, killer: str, num_tests: int) -> None:
    if killer:
        print(f"{mutant.number} killed at {mutant.path}:{mutant.line} by {killer}", file=OUTPUT)
    else:
        print(f"{mutant.number} SURVIVED ({num_tests} tests reach it) at {mutant.describe()}", file=OUTPUT)


def import_modules(names: list[str]) -> None:
    """Import modules now, so that not every fork does."""
    for name in names:
        with contextlib.suppress(ImportError):  # some modules are made while the tests run
            importlib.import_module(name)


def register_hypothesis_profile() -> None:
    """Let hypothesis try as many examples as in ``make test``, but always the same ones, and shrink no failure."""
    settings.register_profile(
        "mutation",
        max_examples=12,
        derandomize=True,
        deadline=None,
        phases=(Phase.explicit, Phase.generate),
        suppress_health_check=list(HealthCheck),
    )


def main(folder_of_coverage: str, seconds: str, *paths: str) -> None:
    """Record the tests in ``paths``, try each mutant for at most about ``seconds``, and count the survivors."""
    sys.path.append(folder_of_coverage)
    mutants = [Mutant(**fields) for fields in json.load(sys.stdin)]
    limit_s = float(seconds)
    register_hypothesis_profile()

    recording = call_in_fork(run_session, paths, record_tests)
    if recording is None:
        raise SystemExit("pytest cannot collect the tests. Run it on them to see why.")
    tests, modules = recording
    print(f"{len(tests)} tests pass in {sum(test.cpu_s for test in tests):.0f} CPU-seconds.", file=OUTPUT)

    def work(session: Session) -> list[str]:
        import_modules([name for name in modules if name.startswith("flobc")])
        return try_in_functions([mutant for mutant in mutants if mutant.is_in_function], tests, limit_s, session)

    # All forks share the libraries. The project's own code is not imported here, because a fork must import a mutated
    # file anew.
    import_modules([name for name in modules if not name.startswith(("flobc", "tests", "examples"))])
    gc.freeze()

    killers = call_in_fork(run_session, paths, work)
    killers += [try_in_file(mutant, tests, limit_s) for mutant in mutants if not mutant.is_in_function]
    print(f"Of {len(mutants)} mutants, {killers.count(SURVIVED)} have survived.", file=OUTPUT)


if __name__ == "__main__":
    main(*sys.argv[1:])
