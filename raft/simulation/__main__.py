"""Implements `./run sim`, which runs many seeds or replays one.

A seed determines a "plan": the members and the schedule of faults of one simulated run. A "guard rule" is a safety
check of raft/rules.py, which can be turned off to prove that the simulator notices. In the output, a "promise" is an
invariant.
"""

from __future__ import annotations

import argparse
import os
import random
import sys
import time
from collections import Counter
from collections.abc import Iterator

from raft.rules import ALL_RULES, RULES, Rules, all_but
from raft.simulation.many import results, seed_range, silence_logging
from raft.simulation.plan import CLASSES, Plan, plan_of
from raft.simulation.run import Result, run
from raft.simulation.shrink import shrink
from raft.simulation.tally import missing_events, table

PROGRESS_SECONDS = 30.0
SHOWN_MAX = 5


def main(arguments: list[str] | None = None) -> int:
    """Runs the simulator, and returns exit status 1 if an invariant was violated."""
    options = _parser().parse_args(arguments)
    silence_logging()
    rules = all_but(options.guard_off) if options.guard_off else ALL_RULES
    if options.show or options.without or options.only is not None:
        return _run_sequentially(options, rules)
    return _run_in_parallel(options, rules)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="./run sim",
        description="Runs whole clusters under simulated faults. A seed decides everything and can be run again.",
        epilog=f"Guard rules: {', '.join(RULES)}. Classes of faults: {', '.join(CLASSES)}.",
    )
    parser.add_argument(
        "--seeds", type=seed_range, default=None, metavar="A..B", help="from A to B, or one; else random ones"
    )
    parser.add_argument(
        "--jobs", type=int, default=len(os.sched_getaffinity(0)), metavar="N", help="processes (%(default)s)"
    )
    parser.add_argument("--minutes", type=float, default=None, metavar="N", help="end after so long")
    parser.add_argument(
        "--guard-off", choices=tuple(RULES), metavar="RULE", help="without one guard rule: it must fail"
    )
    parser.add_argument("--show", action="store_true", help="tell what happens, event by event")
    parser.add_argument("--without", type=_classes, default=(), metavar="CLASS,...", help="leave out classes of faults")
    parser.add_argument("--only", type=_positions, default=None, metavar="N,...", help="only these faults of the plan")
    return parser


def _classes(text: str) -> tuple[str, ...]:
    names = tuple(name for name in text.split(",") if name)
    if unknown_names := [name for name in names if name not in CLASSES]:
        raise argparse.ArgumentTypeError(f"no class {', '.join(unknown_names)}; there are: {', '.join(CLASSES)}")
    return names


def _positions(text: str) -> tuple[int, ...]:
    try:
        return tuple(int(part) for part in text.split(",") if part)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r}: wanted positions of faults, such as 0,4,7") from None


def _seeds(options: argparse.Namespace) -> Iterator[int]:
    if options.seeds is not None:
        yield from options.seeds
        return
    if options.minutes is None:
        raise SystemExit("./run sim: say --seeds A..B, or --minutes N for random seeds")
    rng = random.SystemRandom()
    while True:
        yield rng.randrange(10**9)


def _run_in_parallel(options: argparse.Namespace, rules: Rules) -> int:
    started_at = reported_at = time.monotonic()
    runs = 0
    operations = 0
    failed_seeds = []
    counts: Counter[str] = Counter()
    seed_results = results(_seeds(options), rules, max(options.jobs, 1))
    for seed, result in seed_results:
        now = time.monotonic()
        if options.minutes is not None and now - started_at > options.minutes * 60:
            break
        if now - reported_at > PROGRESS_SECONDS:
            reported_at = now
            print(f"{runs} seeds to {seed}, {runs / (now - started_at):.1f} a second", file=sys.stderr)
        runs += 1
        operations += result.operations
        counts.update(result.counts)
        if result.violation:
            failed_seeds.append(seed)
            if len(failed_seeds) <= SHOWN_MAX:
                _explain(seed, result, rules, options.guard_off)
            if options.guard_off:
                break
    seed_results.close()
    elapsed_s = time.monotonic() - started_at
    print(table(counts))
    if missing_names := missing_events(counts):
        print(f"never happened in {runs} seeds: {', '.join(missing_names)}")
    verdict = f"{len(failed_seeds)} broke a promise: {failed_seeds[:50]}" if failed_seeds else "no promise was broken"
    print(f"{runs} seeds in {elapsed_s:.0f} s, {operations} operations of clients: {verdict}")
    return 1 if failed_seeds else 0


def _run_sequentially(options: argparse.Namespace, rules: Rules) -> int:
    has_violation = False
    for seed in _seeds(options):
        plan = plan_of(seed, options.without, options.only)
        print(_describe_plan(plan))
        result = run(plan, rules, options.show)
        print(f"seed {seed}: {result.violation or 'no promise was broken'}")
        has_violation = has_violation or bool(result.violation)
    return 1 if has_violation else 0


def _explain(seed: int, result: Result, rules: Rules, guard_off: str | None) -> None:
    print(f"seed {seed}: {result.violation}")
    reduction = shrink(seed, lambda plan: run(plan, rules).violation)
    command = f"./run sim --seeds {seed}" + (f" --guard-off {guard_off}" if guard_off else "")
    print(f"  again:  {command} --show")
    if reduction.without:
        command += f" --without {','.join(reduction.without)}"
    print(f"  fewer:  {command} --only {','.join(map(str, reduction.only)) or ','} --show")
    print(f"  then:   {reduction.violation}")
    print("  " + _describe_plan(reduction.plan(seed)).replace("\n", "\n  "))


def _describe_plan(plan: Plan) -> str:
    background_classes = sorted(plan.classes - {fault.kind for fault in plan.faults})
    lines = [
        f"plan of seed {plan.seed}: members {plan.names}, the first {plan.voters} vote; {', '.join(background_classes)}"
    ]
    return "\n".join(lines + [f"  {fault}" for fault in plan.faults])


if __name__ == "__main__":
    sys.exit(main())
