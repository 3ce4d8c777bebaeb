"""The evaluation of the far fleet finds each kind of fault that it reports."""

from __future__ import annotations

from tests.lab.far_fleet import findings, idle_time
from tests.lab.far_fleet.records import HAND_OVER, Event, Outage, Process, Records


def with_a_power_cut(**fields) -> Records:
    return Records(hosts=["a"], begin=0, end=300, outages=[Outage("a", cut=150, boot=210)], **fields)


def event(at, name, reporter="b", **fields) -> Event:
    return Event(at, reporter, name, {key: str(value) for key, value in fields.items()})


def test_idle_time_includes_the_boot_but_not_the_outage():
    processes = [
        Process(job="1", host="a", start=-10, end=50, finished=True, model="old"),
        Process(job="2", host="a", start=52, end=110, finished=True, model="old"),
        Process(job="3", host="a", start=130, end=148, model="new"),
        Process(job="4", host="a", start=220, end=297, finished=True, model="new"),
    ]
    run = with_a_power_cut(processes=processes, events=[event(111, "WORK_CLAIMED", job=3, attempt=1, worker="a")])
    assert idle_time.live_seconds(run, "a") == 240
    assert [(gap.kind, gap.seconds, gap.unclaimed_seconds) for gap in idle_time.gaps(run)] == [
        (idle_time.SAME_FILES, 2, 2),
        (idle_time.NEW_FILES, 20, 1),
        (idle_time.AFTER_BOOT, 10, 10),
        (idle_time.NO_NEXT_JOB, 3, 3),
    ]


def test_power_cut_or_hand_over_explains_only_one_election():
    events = [
        event(0, "LEADER_ELECTED", node="a", term=1),
        event(152, "LEADER_ELECTED", node="b", term=2),
        event(153, "LEADER_ELECTED", node="b", term=2),
        event(155, "LEADER_ELECTED", node="b", term=3),
        event(250, HAND_OVER, reason="c is nearer"),
        event(251, "LEADER_ELECTED", node="c", term=4),
        event(252, "LEADER_ELECTED", node="b", term=5),
    ]
    causes = [election.cause for election in findings.elections(with_a_power_cut(events=events))]
    assert causes[1:] == ["a lost power 2.0 s earlier", "", "b handed over: c is nearer", ""]


def test_lost_lease_counts_only_if_the_host_had_power():
    events = []
    for job, claimed, lapsed in (("live", 10, 60), ("cut", 140, 215)):
        events.append(event(claimed, "WORK_CLAIMED", job=job, attempt=1, worker="a"))
        events.append(event(lapsed, "WORK_RETRIED", job=job, attempt=1, worker="a", cause="lease_lapsed"))
    assert [lost.fields["job"] for lost in findings.lost_leases(with_a_power_cut(events=events))] == ["live"]


def test_missing_and_changed_games_are_lost():
    jobs = ("kept", "changed", "missing")
    run = with_a_power_cut(
        processes=[Process(job=job, host="a", start=0, end=1, games=job) for job in jobs],
        events=[event(2, "WORK_COMPLETED", job=job, attempt=1, kind="selfplay") for job in jobs],
        actions=[{"action": "fetched", "job": job, "digest": "kept"} for job in jobs[:2]],
    )
    assert findings.lost_games(run) == ["changed", "missing"]
