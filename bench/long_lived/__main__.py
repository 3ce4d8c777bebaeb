from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from itertools import pairwise
from statistics import median

import psutil

from bench import long_lived
from bench.checkpoints.bed import measure_link
from bench.harness import report
from bench.long_lived import programs
from bench.long_lived.systems import Bed, Event, System, fleet, plain_processes, ray_actors, start_nodes
from tests.lab.checkpoints import Traffic
from tests.lab.lab import Lab, eventually
from tests.lab.spec import Spec

Figures = dict[str, float | None]
HOSTS = tuple(Spec(name=f"box-{number}", number=10 + number) for number in (1, 2, 3))
BATCHES, JOBS = 150, 51
MEGABYTES, MEGABITS = 350, 100
PROMOTIONS = 20
TRAININGS_BEFORE_CUT = 15
AFTER_CUT_SECONDS, LAST_SECONDS = 180.0, 15.0


def wait_for_batches(bed: Bed, count: int) -> list[Event]:
    """Only a pause between two batches counts as hung."""
    while (played := len(bed.events("played"))) < count:
        eventually(lambda: len(bed.events("played")) > played)
    return bed.events("played")[:count]


def wait_for_workers(bed: Bed, count: int) -> None:
    eventually(lambda: len({event["worker"] for event in bed.events("played")}) >= count)


def cpu_seconds(bed: Bed) -> float:
    """Of all processes on the hosts, including those that have exited."""
    seconds = 0.0
    for process in (process for host in bed.hosts for process in host.processes()):
        with suppress(psutil.Error):
            seconds += sum(process.cpu_times()[:4])
    return seconds


def batches_per_hour(bed: Bed, batches: int) -> Figures:
    """The hosts get fewer cores than the machine has if other work disturbs the measurement."""
    wait_for_workers(bed, len(HOSTS))
    first, began, cpu_before = len(bed.events("played")), time.time(), cpu_seconds(bed)
    played = wait_for_batches(bed, first + batches)
    return {
        "batches per hour": batches * 3600 / (played[-1]["at"] - played[first - 1]["at"]),
        "cores used": (cpu_seconds(bed) - cpu_before) / (time.time() - began),
    }


def rate(bed: Bed, system: System) -> Figures:
    system.start_workers(1, "compute")
    return batches_per_hour(bed, BATCHES)


def delivery(bed: Bed, system: System) -> Figures:
    def loads() -> list[Event]:
        found = bed.events("loaded")
        return found if len(found) == 2 * len(HOSTS) else []

    system.start_workers(2, "sleep")
    wait_for_workers(bed, 2 * len(HOSTS))
    for host in bed.hosts:
        host.limit_download(megabits=MEGABITS)
    traffic = Traffic(bed.hosts)
    published_at = system.promote(1, MEGABYTES)
    loaded_at = eventually(loads)[-1]["at"]
    for host in bed.hosts:
        host.limit_download(megabits=None)
    return {
        "seconds from the publication": loaded_at - published_at,
        "seconds from the save": loaded_at - bed.events("saved")[0]["at"],
        "most MB that a host received": max(traffic.received().values()) / 1e6,
    }


def endpoint(bed: Bed, system: System) -> Figures:
    def seconds_until_served(generation: int, since: float) -> float:
        def answers() -> list[Event]:
            return [each for each in bed.events("answered") if each["generation"] == generation and each["at"] > since]

        return float(eventually(answers)[0]["at"] - since)

    published_at = system.promote(1, 1)
    (stop := bed.lab.laptop.path(str(programs.STOP_ASKING))).unlink(missing_ok=True)
    with bed.lab.laptop.start(system.start_endpoint()) as clients:
        try:
            seconds_until_served(1, published_at)
            delays = [seconds_until_served(number, system.promote(number, 1)) for number in range(2, PROMOTIONS + 2)]
            rolled_back_at = time.time()
            system.roll_back(PROMOTIONS)
            back_seconds = seconds_until_served(PROMOTIONS, rolled_back_at)
            time.sleep(LAST_SECONDS)
        finally:
            stop.touch()
    assert clients.returncode == 0
    answers, failures = bed.events("answered"), bed.events("failed")
    for error, count in Counter(failure["error"] for failure in failures).items():
        print(f"{count} requests failed with {error}")
    withdrawn_until = max(answer["at"] for answer in answers if answer["generation"] > PROMOTIONS)
    return {
        "requests": len(answers) + len(failures),
        "failed requests": len(failures),
        "seconds of the slowest request": max(answer["at"] - answer["began"] for answer in answers),
        "median seconds until a promotion is served": median(delays),
        "seconds until the roll-back is served": back_seconds,
        "seconds until the withdrawn model's last answer": withdrawn_until - rolled_back_at,
    }


def loop(bed: Bed, system: System) -> Figures:
    system.start_workers(1, "sleep", trains=True)
    eventually(lambda: len(bed.events("trained")) >= TRAININGS_BEFORE_CUT)
    figures, head = loop_delays(bed), system.head()
    cut_at = time.time()
    head.cut_power()
    time.sleep(AFTER_CUT_SECONDS)
    figures |= losses(bed, cut_at, time.time()) | {"newest model that is left": system.kept_generation()}
    asked_at = time.time()
    system.start_program()
    time.sleep(LAST_SECONDS)
    saves = bed.events("saved")
    return figures | {"seconds until a new program has run": saves[0]["at"] - asked_at if saves else None}


def loop_delays(bed: Bed) -> Figures:
    loads, trainings = bed.events("loaded"), bed.events("trained")
    played_at = {event["batch"]: event["at"] for event in bed.events("played")}
    to_training, to_workers = [], []
    for training in trainings:
        due_at = sorted(played_at[batch] for batch in training["batches"])[programs.BATCHES_PER_TRAINING - 1]
        to_training.append(training["began"] - due_at)
        first_loads = {
            load["worker"]: load["at"] for load in reversed(loads) if load["generation"] >= training["generation"]
        }
        if len(first_loads) == len(HOSTS):
            to_workers.append(max(first_loads.values()) - training["at"])
    return {
        "median seconds from the eighth batch to its training": median(to_training),
        "median seconds from a training to all workers": median(to_workers),
    }


def losses(bed: Bed, cut_at: float, end: float) -> Figures:
    """A training whose generation was made again has been lost, and does not count."""
    trainings = {training["generation"]: training for training in bed.events("trained")}.values()
    uses = Counter(batch for training in trainings for batch in training["batches"])
    old_enough = [event for event in bed.events("played") if event["at"] < end - LAST_SECONDS]
    moments = sorted([cut_at, end, *(training["at"] for training in trainings if cut_at < training["at"] < end)])
    return {
        "seconds of the longest pause in training": max(later - earlier for earlier, later in pairwise(moments)),
        "seconds from the cut to the last training": moments[-2] - cut_at,
        "trainings": len(trainings),
        "batches": len(old_enough),
        "batches that no training used": sum(event["batch"] not in uses for event in old_enough),
        "batches that were used twice": sum(count > 1 for count in uses.values()),
    }


MEASURES: dict[str, Callable[[Bed, System], Figures]] = {
    measure.__name__: measure for measure in (rate, delivery, endpoint, loop)
}


def measure_all(bed: Bed, names: list[str], only: str | None) -> dict[str, Figures]:
    """The references come first, while no node runs."""
    results: dict[str, Figures] = {}

    def add(title: str, figures: Figures) -> None:
        results[title] = figures
        print(f"{title}: {as_text(figures)}", flush=True)

    if "delivery" in names:
        bed.lab.laptop.limit_download(megabits=MEGABITS)
        add("delivery, plain TCP", {"seconds": measure_link(bed.lab, MEGABYTES).seconds})
        bed.lab.laptop.limit_download(megabits=None)
    if "rate" in names:
        with plain_processes(bed):
            add("rate, plain processes", batches_per_hour(bed, BATCHES))
    for name in names if only != "fleet" else ():
        with ray_actors(bed) as actors:
            add(f"{name}, Ray", MEASURES[name](bed, actors))
    if only == "ray":
        return results
    start_nodes(bed.lab)
    for name in names:
        with fleet(bed, name) as system:
            figures = MEASURES[name](bed, system)
            if name == "rate":
                figures["batches not yet published"] = len(bed.events("played")) - system.published_batches()
            add(f"{name}, fleet", figures)
        if name == "rate":
            with fleet(bed, "jobs") as system:
                system.start_jobs()
                add("rate, jobs", batches_per_hour(bed, JOBS))
    return results


def targets(results: dict[str, Figures]) -> list[tuple[str, str, bool]]:
    """Each with its measured value and its limit, and whether it was met."""

    def figure(title: str, name: str) -> float:
        value = results[title][name]
        assert value is not None
        return value

    found = []
    if "rate, fleet" in results:
        for reference, least in (("plain processes", 0.9), ("jobs", 7.0)):
            ratio = figure("rate, fleet", "batches per hour") / figure(f"rate, {reference}", "batches per hour")
            found.append((f"batches against {reference}", f"{ratio:.2f}, at least {least:g}", ratio >= least))
    if "delivery, fleet" in results:
        seconds, most = figure("delivery, fleet", "seconds from the publication"), 1.2 * MEGABYTES * 8 / MEGABITS + 3
        found.append(("seconds until all workers have the model", f"{seconds:.1f}, at most {most:g}", seconds <= most))
    if "endpoint, fleet" in results:
        failed = figure("endpoint, fleet", "failed requests")
        found.append(("failed requests", f"{failed:g}, at most 0", not failed))
    return found


def as_text(figures: Figures) -> str:
    return "; ".join(f"{name} {'none' if value is None else round(value, 2)}" for name, value in figures.items())


def main() -> None:
    parser = argparse.ArgumentParser(
        description=long_lived.__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="MEASURE", help="the measures to take (default: all)")
    parser.add_argument("--only", choices=("fleet", "ray"), help="the system to measure (default: both)")
    options = parser.parse_args()
    if unknown := set(options.names) - MEASURES.keys():
        parser.error(f"unknown measure {min(unknown)}: choose from {', '.join(MEASURES)}")
    names = [name for name in MEASURES if name in options.names or not options.names]  # the power cut comes last
    with Lab(HOSTS, shared_folder=True, preinstalled=True) as lab:
        results = measure_all(Bed(lab), names, options.only)
    measured = targets(results)
    rows = [(title, as_text(figures)) for title, figures in sorted(results.items())]
    rows += [(name, f"{value} ({'met' if is_met else 'MISSED'})") for name, value, is_met in measured]
    report("Long-lived workers", rows, {"bench": "long_lived", **results})
    sys.exit(not all(is_met for _, _, is_met in measured))


if __name__ == "__main__":
    main()
