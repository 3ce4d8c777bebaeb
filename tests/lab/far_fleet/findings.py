"""Finds lost games, the cause of each election, and live hosts that the cluster gave up."""

from __future__ import annotations

from dataclasses import dataclass

from coordination.causes import HOST_LOST
from tests.lab.far_fleet.records import HAND_OVER, Event, Records

HAND_OVER_SECONDS = 15
RUMOUR_SECONDS = 30  # for how long after a boot a node may still hear that the host is dead


@dataclass(frozen=True)
class Election:
    at: float
    term: int
    leader: str
    cause: str  # empty if there was none


def lost_games(records: Records) -> list[str]:
    """The completed jobs whose games could not be downloaded, or differ from those that their process wrote."""
    written = {(process.job, process.attempt): process.games for process in records.processes}
    fetched = {action["job"]: action["digest"] for action in records.actions_named("fetched")}
    return [
        job
        for job, attempt in records.completed_self_play().items()
        if job not in fetched or fetched[job] != written.get((job, attempt))
    ]


def elections(records: Records) -> list[Election]:
    """Every term that had a leader, including those of the warm-up."""
    found: list[Election] = []
    for event in records.events_named("LEADER_ELECTED"):
        term = int(event.fields["term"])
        if not found:
            found.append(Election(event.at, term, event.fields["node"], "the cluster was founded"))
        elif term > found[-1].term:
            found.append(Election(event.at, term, event.fields["node"], _cause(records, found[-1], event.at)))
    return found


def _cause(records: Records, previous: Election, at: float) -> str:
    for outage in records.outages:
        if outage.host == previous.leader and previous.at <= outage.cut <= at:
            return f"{outage.host} lost power {at - outage.cut:.1f} s earlier"
    for event in records.events_named(HAND_OVER):
        if event.reporter == previous.leader and event.at > previous.at and abs(at - event.at) < HAND_OVER_SECONDS:
            return f"{previous.leader} handed over: {event.fields['reason']}"
    return ""


def interruptions(records: Records) -> list[Event]:
    """The attempts that failed or were released, although their host had power from their claim until then."""
    claimed: dict[tuple[str, str], float] = {}
    ended: dict[tuple[str, str], Event] = {}
    for event in records.events_named("WORK_CLAIMED", "WORK_RETRIED", "WORK_FAILED", "WORK_RELEASED"):
        attempt = (event.fields["job"], event.fields.get("attempt", ""))
        if event.name == "WORK_CLAIMED":
            claimed.setdefault(attempt, event.at)
        else:
            ended.setdefault(attempt, event)
    return [
        event
        for attempt, event in ended.items()
        if not records.was_off(event.fields.get("worker", ""), claimed.get(attempt, event.at), event.at)
    ]


def lost_leases(records: Records) -> list[Event]:
    return [event for event in interruptions(records) if event.fields.get("cause") in HOST_LOST]


def false_reports(records: Records, name: str) -> list[Event]:
    """The events ``NODE_SUSPECT`` or ``NODE_DEAD`` about live hosts. Several nodes may report the same incident."""
    return [
        event
        for event in records.events_named(name)
        if event.at >= records.begin and not records.was_off(event.fields["node"], event.at - RUMOUR_SECONDS, event.at)
    ]
