"""Prints the figures of a run, which may have been interrupted."""

from __future__ import annotations

import statistics
from collections.abc import Iterator
from typing import Any

from bench.goodput.account import PARTS, Account, Recovery
from bench.goodput.faults import OPERATOR_SECONDS
from bench.goodput.record import Event
from bench.goodput.schedule import HANG, TARGET_SECONDS
from bench.harness import report

Rows = Iterator[tuple[str, str]]
METHOD = """
The undisturbed time of a step is the median over the same run's stretches without a fault, saves included. The
undisturbed weights come from an unpaced run without the cluster. Steps and process starts are the programs' own
timestamps. Detection ends when the queue is seen to give up the attempt, and waiting when it is seen to place the next.
"""


def summarize(events: list[Event]) -> bool:
    """Print the figures, and return whether every job's weights were right."""
    (begin,) = (event for event in events if event["event"] == "begin")
    end = next((event for event in events if event["event"] == "end"), events[-1])
    accounts = {job["name"]: Account(events, job, begin["at"], end["at"]) for job in begin["jobs"]}
    weights = dict.fromkeys(accounts, "not compared")
    weights |= {event["job"]: event["result"] for event in events if event["event"] == "weights"}
    goodput = _goodput(list(accounts.values()))
    rows = [
        *((name, f"{share:.1%}") for name, share in goodput.items()),
        *_jobs(accounts, weights),
        *_recoveries(accounts),
        *_lost_time(list(accounts.values())),
    ]
    if "cores" in end:
        rows.append(("CPU use of the whole benchmark", f"{end['cores']:.2f} cores"))
    line: dict[str, Any] = {"bench": "goodput", "release": begin["release"], "seed": begin["seed"], **goodput}
    line["jobs"] = {
        name: {"goodput": one.productive / one.elapsed, "weights": weights[name], "lost_seconds": one.lost()}
        for name, one in accounts.items()
    }
    print(METHOD, end="")
    minutes = (end["at"] - begin["at"]) / 60
    report(f"Goodput of {begin['release'] or 'this checkout'} in {minutes:.1f} min, seed {begin['seed']}", rows, line)
    return set(weights.values()) == {"identical"}


def _goodput(accounts: list[Account]) -> dict[str, float]:
    elapsed, productive = sum(one.elapsed for one in accounts), sum(one.productive for one in accounts)
    recoveries = [recovery for one in accounts for recovery in one.recoveries]
    figures = {"goodput": sum(one.productive_without_operator() for one in accounts) / elapsed}
    if any(one.needed_operator for one in recoveries):
        figures[f"goodput with an operator who steps in after {OPERATOR_SECONDS} s"] = productive / elapsed
        hung = sum(sum(one.lost.values()) for one in recoveries if one.kind == HANG or one.needed_operator)
        figures["goodput without the hangs and other faults that needed one"] = productive / (elapsed - hung)
    return figures


def _jobs(accounts: dict[str, Account], weights: dict[str, str]) -> Rows:
    for name, one in accounts.items():
        share = f"{one.productive_without_operator() / one.elapsed:.1%}"
        if any(recovery.needed_operator for recovery in one.recoveries):
            share += f" ({one.productive / one.elapsed:.1%} with the operator)"
        counts = f"{len(one.recoveries)} faults, {one.restarts} restarts"
        yield name, f"{share}; {counts}; undisturbed {1 / one.step_seconds:.2f} steps/s; weights {weights[name]}"


def _recoveries(accounts: dict[str, Account]) -> Rows:
    for kind, target in TARGET_SECONDS.items():
        found = [(name, one) for name in accounts for one in accounts[name].recoveries if one.kind == kind]
        if found:
            times = ", ".join(f"{name} {_time(one)}" for name, one in found)
            yield f"{kind}: until the next step (target {target} s)", times
            means = (f"{part} {statistics.mean(one.lost[part] for _, one in found):.1f} s" for part in PARTS)
            yield f"{kind}: mean loss", ", ".join(means)


def _time(recovery: Recovery) -> str:
    return (
        "never" if recovery.seconds is None else f"{recovery.seconds:.1f} s"
    ) + " (operator)" * recovery.needed_operator


def _lost_time(accounts: list[Account]) -> Rows:
    for part in accounts[0].lost():
        seconds = sum(one.lost()[part] for one in accounts)
        yield f"lost to {part}", f"{seconds:.0f} s, {seconds / sum(one.elapsed for one in accounts):.1%}"
