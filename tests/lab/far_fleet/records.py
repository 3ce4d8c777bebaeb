"""Reads the folder of a campaign. All times are unix seconds, from the one clock that the lab's machines share.

actions.jsonl               what the campaign did: power cuts, boots and downloads
jobs.json                   the queue's jobs at the end
HOST/p2p.log                the node's output
HOST/coordination.log       the node's events
HOST/processes/JOB.ATTEMPT  what each process recorded about itself
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

ACTIONS = "actions.jsonl"
JOBS = "jobs.json"
HAND_OVER = "HAND_OVER"  # not one of the node's events, but a line of its output
_EVENT = re.compile(r"^(\d{4}-\S+Z) [A-Z]+ ([A-Z_]+) (.*)\n", re.MULTILINE)
_FIELD = re.compile(r'(\w+)=("(?:[^"\\]|\\.)*"|\S*)')
_HAND_OVER = re.compile(
    r"^(\d{4}-\S+ \S+) .* (handing the leadership over: .*|\S+ is nearer to the majority .*)\n", re.MULTILINE
)


@dataclass(frozen=True, kw_only=True)
class Process:
    job: str
    attempt: int = 1
    host: str
    kind: str = "selfplay"
    start: float
    end: float  # of a process that was killed, its last recorded step
    finished: bool = False
    model: str = ""  # digests
    games: str = ""


@dataclass(frozen=True)
class Event:
    at: float
    reporter: str
    name: str
    fields: dict[str, str]


@dataclass(frozen=True)
class Outage:
    host: str
    cut: float
    boot: float


@dataclass(frozen=True, kw_only=True)
class Records:
    """`begin` and `end` enclose the measured time. The lists are in the order of time."""

    hosts: list[str]
    begin: float
    end: float
    outages: list[Outage] = field(default_factory=list)
    processes: list[Process] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    actions: list[dict[str, Any]] = field(default_factory=list)
    jobs: list[dict[str, Any]] = field(default_factory=list)

    def events_named(self, *names: str) -> list[Event]:
        return [event for event in self.events if event.name in names and event.at <= self.end]

    def actions_named(self, name: str) -> list[dict[str, Any]]:
        return [action for action in self.actions if action["action"] == name]

    def was_off(self, host: str, since: float, until: float) -> bool:
        return any(outage.host == host and outage.cut <= until and outage.boot >= since for outage in self.outages)

    def completed_self_play(self) -> dict[str, int]:
        """The attempt that completed each job. The events also name the jobs that the queue may have forgotten."""
        completed = [job for job in self.jobs if job["state"] == "completed"]
        completed += [{**event.fields, "id": event.fields["job"]} for event in self.events_named("WORK_COMPLETED")]
        return {job["id"]: int(job["attempt"]) for job in completed if job["kind"] == "selfplay"}


def read(folder: Path) -> Records:
    actions = _json_lines(folder / ACTIONS)
    moments = {action["action"]: action["at"] for action in actions}
    processes = read_processes(folder)
    return Records(
        hosts=actions[0]["hosts"],
        begin=moments.get("begin", moments["start"]),
        end=moments.get("end") or max(process.end for process in processes),
        outages=list(_outages(actions)),
        processes=processes,
        events=read_events(folder),
        actions=actions,
        jobs=json.loads((folder / JOBS).read_text()) if (folder / JOBS).exists() else [],
    )


def read_processes(folder: Path) -> list[Process]:
    processes = []
    for file in folder.glob("*/processes/*"):
        if lines := _json_lines(file):
            processes.append(Process(**(lines[0] | lines[-1])))
    return sorted(processes, key=lambda process: process.start)


def read_events(folder: Path) -> list[Event]:
    events = []
    for file in folder.glob("*/coordination.log*"):
        for moment, name, rest in _EVENT.findall(file.read_text(errors="replace")):
            fields = {key: value.strip('"') for key, value in _FIELD.findall(rest)}
            events.append(Event(datetime.fromisoformat(moment).timestamp(), file.parent.name, name, fields))
    for file in folder.glob("*/p2p.log*"):
        for moment, reason in _HAND_OVER.findall(file.read_text(errors="replace")):
            at = datetime.fromisoformat(f"{moment}Z").timestamp()
            events.append(Event(at, file.parent.name, HAND_OVER, {"reason": reason}))
    return sorted(events, key=lambda event: event.at)


def _outages(actions: list[dict[str, Any]]) -> Iterator[Outage]:
    for index, action in enumerate(actions):
        if action["action"] == "cut":
            boots = (later["at"] for later in actions[index:] if later["action"] == "boot")
            yield Outage(action["host"], action["at"], next(boots, math.inf))


def _json_lines(file: Path) -> list[dict[str, Any]]:
    """Omits a last line that is incomplete."""
    return [json.loads(line) for line in file.read_text().split("\n")[:-1]]
