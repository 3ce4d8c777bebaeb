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
        name: {
            "goodput": account.productive / account.elapsed,
            "weights": weights[name],
            "lost_seconds": account.lost(),
        }
        for name, account in accounts.items()
    }
    print(METHOD, end="")
    minutes = (end["at"] - begin["at"]) / 60
    report(f"Goodput of {begin['release'] or 'this checkout'} in {minutes:.1f} min, seed {begin['seed']}", rows, line)
    return set(weights.values()) == {"identical"}


def _goodput(accounts: list[Account]) -> dict[str, float]:
    elapsed, productive = sum(account.elapsed for account in accounts), sum(account.productive for account in accounts)
    recoveries = [recovery for account in accounts for recovery in account.recoveries]
    figures = {"goodput": sum(account.productive_without_operator() for account in accounts) / elapsed}
    if any(recovery.needed_operator for recovery in recoveries):
        figures[f"goodput with an operator who steps in after {OPERATOR_SECONDS} s"] = productive / elapsed
        hung = sum(
            sum(recovery.lost.values()) for recovery in recoveries if recovery.kind == HANG or recovery.needed_operator
        )
        figures["goodput without the hangs and other faults that needed one"] = productive / (elapsed - hung)
    return figures


def _jobs(accounts: dict[str, Account], weights: dict[str, str]) -> Rows:
    for name, account in accounts.items():
        share = f"{account.productive_without_operator() / account.elapsed:.1%}"
        if any(recovery.needed_operator for recovery in account.recoveries):
            share += f" ({account.productive / account.elapsed:.1%} with the operator)"
        counts = f"{len(account.recoveries)} faults, {account.restarts} restarts"
        yield name, f"{share}; {counts}; undisturbed {1 / account.step_seconds:.2f} steps/s; weights {weights[name]}"


def _recoveries(accounts: dict[str, Account]) -> Rows:
    for kind, target in TARGET_SECONDS.items():
        found = [
            (name, recovery) for name in accounts for recovery in accounts[name].recoveries if recovery.kind == kind
        ]
        if found:
            times = ", ".join(f"{name} {_time(recovery)}" for name, recovery in found)
            yield f"{kind}: until the next step (target {target} s)", times
            means = (f"{part} {statistics.mean(recovery.lost[part] for _, recovery in found):.1f} s" for part in PARTS)
            yield f"{kind}: mean loss", ", ".join(means)


def _time(recovery: Recovery) -> str:
    return (
        "never" if recovery.seconds is None else f"{recovery.seconds:.1f} s"
    ) + " (operator)" * recovery.needed_operator


def _lost_time(accounts: list[Account]) -> Rows:
    for part in accounts[0].lost():
        seconds = sum(account.lost()[part] for account in accounts)
        yield f"lost to {part}", f"{seconds:.0f} s, {seconds / sum(account.elapsed for account in accounts):.1%}"
