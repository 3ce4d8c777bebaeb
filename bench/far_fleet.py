"""Runs a self-play fleet on nine lab hosts at three sites, and reports lost games, elections and idle GPUs.

The sites are 80, 160 and 250 ms apart, and 1 % of the packets between them are lost in each direction. One host is
behind NAT, with 10 Mbit/s down and 2 up. A host loses power for a minute every five minutes, and every second victim is
the leader. The measurement starts when every host has started a job, or after two minutes.

A GPU is live whenever its host has power, including while its node starts. It is busy while a job's process exists.
FOLDER keeps the nodes' logs and the raw data. The exit code is 1 if a target is missed.

The hosts share one real disk, whose stalls hit all voters together. ``TMPDIR=/dev/shm`` keeps their disks in memory
instead, which takes up to 6 GB. A power cut still loses the data that was not flushed.

Usage: python -m bench.far_fleet FOLDER [--minutes N] [--build COMMIT]
       python -m bench.far_fleet FOLDER --evaluate
"""

from __future__ import annotations

import argparse
import statistics
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from bench.harness import report
from tests.lab.far_fleet import campaign, findings, idle_time
from tests.lab.far_fleet.idle_time import Gap
from tests.lab.far_fleet.records import Records, read
from tests.lab.far_fleet.workload import Workload

TARGET_PERCENT = 97
LONGEST_GAPS = 8
Rows = Iterator[tuple[str, str]]


def figures_of(records: Records, gaps: list[Gap]) -> dict[str, Any]:
    """The games are None if the run ended before they were downloaded."""
    live = sum(idle_time.live_seconds(records, host) for host in records.hosts)
    elections = findings.elections(records)
    return {
        "busy_percent": round(100 * (1 - sum(gap.seconds for gap in gaps) / live), 2),
        "live_gpu_seconds": round(live),
        "power_cuts": sum(outage.cut < records.end for outage in records.outages),
        "models_used": len({process.model for process in records.processes if process.model}),
        "completed_self_play_jobs": len(records.completed_self_play()),
        "jobs_with_lost_games": len(findings.lost_games(records)) if records.actions_named("checked") else None,
        "jobs_that_needed_the_slow_host": sum(action["needed_home"] for action in records.actions_named("fetched")),
        "elections": len(elections),
        "elections_without_cause": sum(not election.cause for election in elections),
        "leases_lost_on_live_hosts": len(findings.lost_leases(records)),
        "machine_cpu_percent": next((action["cpu_percent"] for action in records.actions_named("end")), None),
    }


def idle_rows(records: Records, gaps: list[Gap], live_seconds: float) -> Rows:
    for kind in idle_time.KINDS:
        yield f"idle {kind}", _summary([gap for gap in gaps if gap.kind == kind], live_seconds)
    for host in records.hosts:
        own = [gap for gap in gaps if gap.host == host]
        yield f"idle on {host}", _summary(own, idle_time.live_seconds(records, host))
    for gap in sorted(gaps, key=lambda gap: -gap.seconds)[:LONGEST_GAPS]:
        length = f"{gap.seconds:.1f} s ({gap.unclaimed_seconds:.1f} s before the claim)"
        yield f"gap at {gap.start - records.begin:.0f} s", f"{gap.host}, {length}, {gap.kind} {gap.next_job}"


def _summary(gaps: list[Gap], live_seconds: float) -> str:
    if not gaps:
        return "none"
    seconds = [gap.seconds for gap in gaps]
    return (
        f"{100 * sum(seconds) / live_seconds:5.2f} %: {sum(seconds):.0f} s in {len(gaps)} gaps, median "
        f"{statistics.median(seconds):.1f} s; {sum(gap.unclaimed_seconds for gap in gaps):.0f} s before the claims"
    )


def incident_rows(records: Records) -> Rows:
    for outage in records.outages:
        if outage.cut < records.end:
            yield f"power cut at {outage.cut - records.begin:.0f} s", outage.host
    for election in findings.elections(records):
        outcome = f"{election.leader} leads term {election.term}: {election.cause or 'NO CAUSE'}"
        yield f"election at {election.at - records.begin:.0f} s", outcome
    for event in findings.interruptions(records):
        yield f"interrupted on a live host at {event.at - records.begin:.0f} s", f"{event.name} {event.fields}"
    for name in ("NODE_SUSPECT", "NODE_DEAD"):
        counts = Counter(event.fields["node"] for event in findings.false_reports(records, name))
        yield f"{name} about live hosts", ", ".join(f"{host}: {count}" for host, count in counts.items()) or "none"
    if records.actions_named("checked"):
        for job in findings.lost_games(records):
            yield "lost games", job


def evaluate(folder: Path) -> bool:
    """Prints the report, and returns whether every target is met."""
    records = read(folder)
    gaps = idle_time.gaps(records)
    figures = figures_of(records, gaps)
    rows = [(name.replace("_", " "), str(value)) for name, value in figures.items()]
    rows += [*idle_rows(records, gaps, figures["live_gpu_seconds"]), *incident_rows(records)]
    plan = records.actions[0]["plan"]
    title = f"{plan['commit'] or 'this checkout'} at three sites for {(records.end - records.begin) / 60:.1f} minutes"
    report(title, rows, plan | figures)
    faults = ("jobs_with_lost_games", "elections_without_cause", "leases_lost_on_live_hosts")
    return all(figures[name] == 0 for name in faults) and figures["busy_percent"] >= TARGET_PERCENT


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="new folder for the logs and the raw data")
    parser.add_argument("--evaluate", action="store_true", help="only report on the run in the folder")
    parser.add_argument("--build", default="", metavar="COMMIT", help="the nodes' build (default: this checkout)")
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--cut-every", type=float, default=300, metavar="SECONDS")
    parser.add_argument("--games-mb", type=float, default=Workload.games_mb, help="size of one job's games")
    parser.add_argument("--model-mb", type=float, default=Workload.model_mb)
    parser.add_argument("--tcp", choices=("cubic", "bbr"), default="cubic", help="the hosts' congestion control")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    if not options.evaluate:
        if options.folder.exists():
            parser.error(f"{options.folder} exists. Name a new folder, or add --evaluate.")
        plan = campaign.Plan(
            commit=options.build,
            seconds=60 * options.minutes,
            cut_every_seconds=options.cut_every,
            workload=Workload(games_mb=options.games_mb, model_mb=options.model_mb),
            congestion_control=options.tcp,
            seed=options.seed,
        )
        campaign.run(plan, options.folder)
    if not evaluate(options.folder):
        raise SystemExit("a target was missed")


if __name__ == "__main__":
    main()
