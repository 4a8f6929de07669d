"""``flobc up``, ``flobc down`` and ``flobc trace``: run a whole system on this machine."""

from __future__ import annotations

import json
from argparse import Namespace
from pathlib import Path

from flobc.chain.run_directory import is_run_directory, load_genesis, load_settings, validate_room
from flobc.chain.system_directory import is_system_directory, list_processes, load_plan
from flobc.cli.output import Talk, answer, print_table
from flobc.cli.own_data import read_given
from flobc.cli.places import check_settings, complete
from flobc.cli.web import is_web_installed
from flobc.config.parameters import Given, build_settings, find_conflict
from flobc.config.privacy_defaults import require_rounds
from flobc.errors import UsageError
from flobc.ops.local.system import create_system, start_system, stop_system
from flobc.ops.local.traces import WrittenSpan, arrange, find_update, read_spans, select_update
from flobc.report.tables import show_count

_TRACE_TITLES = ("service", "span", "began ms", "took ms", "what")
_SHOWN = ("height", "score", "fault", "batch", "size_bytes", "error")


def execute_up(arguments: Namespace) -> int:
    """Start all services of a system that are not running yet, and return when every service is ready."""
    root = arguments.dir
    talk = Talk(arguments.quiet)
    given = read_given(arguments)
    if arguments.rounds == 0:  # no privacy budget can last for that
        given = {name: value for name, value in given.items() if name != "rounds"}
    ledgers = arguments.ledgers
    together = arguments.trainers_per_process
    if is_run_directory(root):
        require_same(root, given, ledgers, together)
    else:
        require_rounds(given)
        settings = complete(build_settings(given))
        check_settings(settings, talk)
        if root.exists() and not (root / "nodes").exists():
            validate_room(root)
        create_system(root, settings, ledgers or 1)
    try:
        plan = start_system(
            root,
            ledgers or 1,
            talk.say,
            together or 1,
            not arguments.no_explorer and is_web_installed(),
            arguments.traces,
            keep_updates=not arguments.forget_updates,
            keep_blocks=arguments.keep_blocks or 0,
            rounds=arguments.rounds,
        )
    except KeyboardInterrupt:
        if is_system_directory(root):
            talk.say(
                "Interrupted; services that were started keep running. Start the others with the same command, "
                f"or stop all with: flobc down --dir {root}"
            )
        raise
    explorer = f"http://{plan.explorer}" if plan.explorer else None
    data = {"directory": str(root), "processes": list_processes(root), "explorer": explorer}
    lines = (
        f"The system in {root} is running: Kafka {plan.kafka}, Redis {plan.redis}, ledger {plan.ledgers[0]}.",
        *([f"Open it in a browser: {explorer}"] if explorer else []),
        f"Show its state with: flobc status {root}   Stop it with: flobc down --dir {root}",
    )
    return answer(arguments, data, "\n".join(lines))


def require_same(root: Path, given: Given, ledgers: int | None, together: int | None) -> None:
    """Check that a stored system has the requested settings. **Raises** UsageError."""
    if not (root / "nodes").is_dir():
        raise UsageError(f"The directory {root} holds a run of flobc run, not a system; choose another --dir.")
    conflict = find_conflict(load_settings(root, load_genesis(root).params), given)
    if conflict:
        flag, stored, asked = conflict
        raise UsageError(
            f"The system in {root} has {flag} {stored}, but you asked for {flag} {asked}; leave {flag} out, "
            "or choose another --dir."
        )
    if not is_system_directory(root):
        return
    plan = load_plan(root)
    if ledgers not in (None, 1, len(plan.ledgers)):
        raise UsageError(f"The system in {root} has {show_count(len(plan.ledgers), 'ledger')}; leave --ledgers out.")
    if together not in (None, 1, plan.trainers_per_process):
        raise UsageError(
            f"The system in {root} has {show_count(plan.trainers_per_process, 'trainer')} in a process; "
            "leave --trainers-per-process out."
        )


def execute_down(arguments: Namespace) -> int:
    """Stop a system; its data stays, and ``flobc up`` starts it again."""
    root = arguments.dir
    talk = Talk(arguments.quiet)
    is_running = any(number is not None for number in list_processes(root).values())
    killed = stop_system(root, talk.say) if is_running else []
    shown = f"Stopped. Start it again with: flobc up --dir {root}"
    if not is_running:
        shown = f"The system in {root} is not running, so nothing was stopped. Start it with: flobc up --dir {root}"
    elif killed:
        shown = (
            f"Stopped. These services took too long and were killed: {', '.join(killed)}. "
            f"Start the system again with: flobc up --dir {root}"
        )
    return answer(arguments, {"directory": str(root), "killed": killed}, shown)


def execute_trace(arguments: Namespace) -> int:
    """Print the spans of an update and of the blocks that include it, each span below its parent span."""
    spans = read_spans(arguments.dir)
    update = find_update(spans, arguments.update)
    arranged = list(arrange(select_update(spans, update)))
    start_ns = min(span.start_ns for _, span in arranged)
    if arguments.json:
        for depth, span in arranged:
            print(json.dumps(describe_span(depth, span, start_ns)))
        return 0
    print(f"update {update}")
    print_table(_TRACE_TITLES, (build_row(depth, span, start_ns) for depth, span in arranged))
    return 0


def describe_span(depth: int, span: WrittenSpan, start_ns: int) -> dict[str, object]:
    """Return a span as JSON data; times are in milliseconds since the first span began."""
    return {
        "service": span.node,
        "name": span.name,
        "depth": depth,
        "start_ms": (span.start_ns - start_ns) / 1e6,
        "duration_ms": (span.end_ns - span.start_ns) / 1e6,
        "trace_id": span.trace_id,
        "span_id": span.span_id,
        "parent_id": span.parent_id,
        "links": sorted(span.links),
        "attributes": span.attributes,
    }


def build_row(depth: int, span: WrittenSpan, start_ns: int) -> tuple[str, ...]:
    """Return a span's table row."""
    what = ", ".join(f"{name} {span.attributes[name]}" for name in _SHOWN if name in span.attributes)
    began = (span.start_ns - start_ns) / 1e6
    took = (span.end_ns - span.start_ns) / 1e6
    return span.node, "  " * depth + span.name, f"{began:.1f}", f"{took:.1f}", what
