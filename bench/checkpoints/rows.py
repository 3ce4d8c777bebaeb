"""The situations. Each yields its figures as it measures them, so those before a failure are still reported."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import NamedTuple

from bench.checkpoints.bed import Bed
from tests.lab.checkpoints import PROGRAM_NEEDS, RESERVE_BYTES, DiskUse, Run, Traffic, is_healthy_voter, small_disks
from tests.lab.trainers.rotating import KEPT

SLACK = 0.1  # of a checkpoint: logs and the journal on a disk, or gossip and acknowledgements on a link
SHORTEST_PERIOD_SECONDS = 12  # a gang takes its snapshots in slots of 8 s
DETECTION_SECONDS, NEXT_JOB_SECONDS, FETCH_FACTOR, FROZEN = 35, 5, 1.25, 0.9
PART_BYTES = 4 << 20


class Figure(NamedTuple):
    name: str
    value: str
    target: str = ""
    is_met: bool = True


Figures = Iterator[Figure]


def at_most(name: str, value: float, limit: float, unit: str, note: str = "") -> Figure:
    digits = 1 if unit == "s" else 2
    return Figure(name, f"{value:.{digits}f} {unit}{note}", f"at most {limit:.{digits}f}", value <= limit)


def holds(name: str, is_true: bool) -> Figure:
    return Figure(name, "yes" if is_true else "no", "yes", is_true)


def weights(run: Run) -> Figure:
    return holds("the laptop has the weights of an undisturbed run", run.has_right_weights())


def period(bed: Bed) -> float:
    """A time between saves with which the link keeps up."""
    return max(1.75 * bed.link.seconds, SHORTEST_PERIOD_SECONDS)


def disk(bed: Bed, room: float | None) -> Figures:
    """Five saves. Every host has room for `room` checkpoints beyond its node's reserve, or plenty."""
    hosts = list(bed.lab.hosts.values())
    with small_disks(hosts if room else [], int((room or 0) * bed.size)), DiskUse(hosts) as use:
        run = bed.run(saves=5, seconds=period(bed))
        run.wait_for("start")
        host, protected = run.host(), set()

        def has_exited() -> bool:
            protected.add(run.protected_save())
            return bool(run.events("exit"))

        try:
            run.wait_until(has_exited)
            run.finish()
        finally:
            limit = PROGRAM_NEEDS + (room is None or room >= PROGRAM_NEEDS + 1) + SLACK
            yield at_most("peak disk use of the job's host", use.peak(host) / bed.size, limit, "checkpoints")
            if room:
                least, seconds = min(use.least_free.values()), max(use.seconds_in_reserve.values())
                reserve = f"below the reserve of {RESERVE_BYTES / 1e6:.0f} MB for {seconds:.1f} s"
                yield Figure("least free space on any host", f"{least / 1e6:.0f} MB; {reserve}")
                yield holds("the job's host is a healthy voter", is_healthy_voter(bed.lab, host))
        yield holds("it completes in its first attempt", run.record()["attempt"] == 1)
        count = len(protected - {0, run.saves})
        yield Figure("saves before the last that became snapshots", str(count), "4", count == run.saves - 1)
        yield weights(run)


def gang(bed: Bed, *, restores_own: bool = False) -> Figures:
    """A gang of two loses the host of rank 1 when its third save has been copied."""
    saves, hosts = 3, list(bed.lab.hosts.values())
    arguments, options = f"--hold {saves}" + " --own-shard" * restores_own, "--restore own" * restores_own
    traffic = Traffic(hosts)
    run = bed.run(saves=saves + 1, seconds=period(bed), ranks=2, arguments=arguments, options=options)
    run.wait_until(lambda: run.protected_save() == saves)
    bed.wait_until_quiet()
    yield at_most("sent for three saves", sum(bed.received(traffic).values()), saves * (1 + SLACK), "checkpoints")

    doomed = run.host(rank=1)
    hosts.remove(doomed)
    restored = {(save, rank) for save in range(saves - KEPT + 1, saves + 1) for rank in (0, 1)}
    had = {host.name: run.shards_on(host) for host in hosts}
    lacked = {name: len(restored - shards) / 2 for name, shards in had.items()}
    # The snapshot before the newest is kept too, and each of the two remaining hosts gets a copy of it.
    older = {name: len({(saves - KEPT, 0), (saves - KEPT, 1)} - shards) / 2 for name, shards in had.items()}
    traffic, cut = Traffic(hosts), time.time()
    doomed.cut_power()
    working = run.wait_for("working", after=cut, attempts=2)
    until_working = bed.received(traffic)
    own = [sum(shard[1] == rank for shard in restored - had[run.host(rank).name]) / 2 for rank in (0, 1)]
    limit = DETECTION_SECONDS + max(own if restores_own else lacked.values()) * bed.link.seconds
    yield at_most("it works again after", working["at"] - cut, limit, "s")
    yield holds("it resumes from its last save", working["saves"] == saves)
    yield Figure("the hosts lacked of its two checkpoints", _by_host(lacked))
    yield _received("until it works again", until_working, lacked)
    bed.wait_until_quiet()
    yield _received("until all copies are repaired", bed.received(traffic), {n: lacked[n] + older[n] for n in had})
    run.go(saves)
    run.finish(attempts=2)
    yield weights(run)


def _received(when: str, received: Mapping[str, float], lacked: Mapping[str, float]) -> Figure:
    is_met = all(received[name] <= lacked[name] + 2 * SLACK for name in lacked)
    return Figure(f"received {when}", _by_host(received), _by_host(lacked), is_met)


def _by_host(checkpoints: Mapping[str, float]) -> str:
    return f"{sum(checkpoints.values()):.2f} checkpoints ({' + '.join(f'{took:.2f}' for took in checkpoints.values())})"


def finish(bed: Bed) -> Figures:
    """The program exits directly after its third save, while another job waits for its GPU."""
    run = bed.run(saves=3, seconds=period(bed))
    run.wait_for("start")
    host = run.host()
    bed.lab.laptop.run(f"p2pctl submit --node {host.name} --gpus 1 --no-cwd -- sh -c 'date +%s.%N > /tmp/next'")
    exited = run.wait_for("exit")["at"]
    at_home = run.finish()
    started = run.wait_until(lambda: host.path("/tmp/next").exists() and host.path("/tmp/next").read_text())
    yield at_most("the next job starts after", float(started) - exited, NEXT_JOB_SECONDS, "s")
    on_link = KEPT * bed.link.seconds
    note = f", {(at_home - exited) / on_link:.2f} times the link's"
    yield at_most("two checkpoints are on the laptop after", at_home - exited, FETCH_FACTOR * on_link, "s", note)
    yield weights(run)


def frozen(bed: Bed) -> Figures:
    """Nine tenths of the file never change. The second and third save are counted."""
    run = bed.run(saves=4, seconds=period(bed) / 2, frozen=FROZEN, arguments="--hold 1 --hold 3")
    run.wait_until(lambda: run.protected_save() == 1)
    bed.wait_until_quiet()
    traffic = Traffic(bed.lab.hosts.values())
    run.go(1)
    run.wait_until(lambda: run.protected_save() == 3)
    bed.wait_until_quiet()
    limit = 1 - FROZEN + PART_BYTES / bed.size + SLACK / 2
    yield at_most("sent per save", sum(bed.received(traffic).values()) / 2, limit, "checkpoints")
    traffic = Traffic([bed.lab.laptop])
    run.go(3)
    run.finish()
    yield Figure("the laptop received for its two", f"{sum(bed.received(traffic).values()):.2f} checkpoints")
    yield weights(run)


def frequent(bed: Bed) -> Figures:
    """The program saves three times per T, and loses its host after 6.5 T.

    A snapshot has both checkpoints that the program keeps. Both are new each time, so its copy takes 2 T.
    """
    seconds, saves = bed.link.seconds / 3, 20
    run = bed.run(saves=saves + 2, seconds=seconds, arguments=f"--hold {saves + 1}")
    began: float = run.wait_for("working")["at"]
    at_risk: list[float] = []

    def is_due() -> bool:
        saved = {event["saves"]: event["at"] for event in run.events("saved")}
        if len(saved) >= saves / 2:  # the first copy has no predecessor to wait for
            at_risk.append(time.time() - saved.get(run.protected_save(), began))
        return len(saved) >= saves

    run.wait_until(is_due)
    said = run.output() + bed.lab.laptop.run(f"p2pctl job {run.id}")
    saved, cut = {event["saves"]: event["at"] for event in run.events("saved")}, time.time()
    run.host().cut_power()
    working = run.wait_for("working", after=cut, attempts=2)
    lost = (cut - saved.get(working["saves"], began)) / bed.link.seconds
    yield holds("it resumes from a save", working["saves"] > 0)
    yield Figure("work lost", f"{lost:.2f} T, {max(saved) - working['saves']} saves")
    # Just before a copy ends, the protected save is two copies old, plus its age when its own copy began.
    yield Figure("work that a cut at the worst moment would have lost", f"{max(at_risk) / bed.link.seconds:.2f} T")
    line = re.search(r"^.*at risk.*$", said, re.IGNORECASE | re.MULTILINE)
    yield Figure("the job says what is at risk", " ".join(line[0].split())[:90] if line else "no", "yes", bool(line))
    yield Figure("it works again after", f"{working['at'] - cut:.1f} s")
    run.close()


ROWS: dict[str, Callable[[Bed], Figures]] = {
    "five": partial(disk, room=5),
    "tight": partial(disk, room=PROGRAM_NEEDS + 0.25),
    "peak": partial(disk, room=None),
    "gang": gang,
    "own": partial(gang, restores_own=True),
    "finish": finish,
    "frozen": frozen,
    "frequent": frequent,
}
