"""Formats an event as a sentence for a terminal, or as a line of coordination.log for a pipe."""

from __future__ import annotations

import json
import time
from collections import defaultdict

from coordination.causes import OWN_ERROR, in_words
from coordination.http.endpoint import JsonObject
from coordination.wording import last_line, plain, span

_SENTENCES = {
    "WORK_QUEUED": "{job} was queued{why}",
    "WORK_CLAIMED": "{job} was placed{on}",
    "WORK_STARTED": "{job} started{on}{again}",
    "WORK_COMPLETED": "{job} completed{on}{after}",
    "WORK_FAILED": "{job} failed{on}{after}{why}",
    "WORK_RETRIED": "{job} stopped{on}{after}, and will be retried{why}",
    "WORK_TIMEOUT": "{job} reached its time limit{on}",
    "WORK_RELEASED": "{job} returned to the queue{why}",
    "WORK_CANCELLED": "{job} was cancelled{why}",
    "WORK_STALLED": "{job} shows no activity{on}{why}",
    "NODE_JOINED": "{node} is in the cluster",
    "NODE_SUSPECT": "{node} stopped responding",
    "NODE_DEAD": "{node} counts as dead",
    "NODE_LEFT": "{node} left the cluster",
    "LEADER_ELECTED": "{node} is the leader, which places the jobs",
    "LEADER_LOST": "there is no leader, so no job starts until the nodes elect one",
    "VOTER_ADDED": "{node} now keeps a copy of the queue, and votes for the leader",
    "VOTER_REMOVED": "{node} no longer votes for the leader",
    "DAEMON_RESTARTED": "the background loop {daemon} was restarted{why}",
    "DAEMON_FAILED": "the background loop {daemon} keeps crashing, and was stopped{why}",
    "ALERT_RAISED": "{alert} ({severity}): {message}",
    "ALERT_CLEARED": "{alert}: {message}",
}


def sentence(body: JsonObject) -> str:
    """An event of a later release is shown with its fields."""
    if (template := _SENTENCES.get(body.get("event", ""))) is None:
        return log_line(body)
    words = defaultdict(str, body)
    words["on"] = f" on {body['worker']}" if body.get("worker") else ""
    words["after"] = f" after {span(body['ran_ms'] / 1000)}" if body.get("ran_ms") else ""
    words["again"] = f", in attempt {body['attempt']}" if (body.get("attempt") or 0) > 1 else ""
    words["why"] = f": {why}" if (why := _why(body)) else ""
    return plain(f"{_when(body)} {body['event']:<14} {template.format_map(words)}")


def _why(body: JsonObject) -> str:
    if body.get("cause") not in (None, "exit") and not str(body["cause"]).startswith(OWN_ERROR):
        return in_words(body["cause"])
    return last_line(body.get("error") or "") or in_words(body.get("reason") or "")


def log_line(body: JsonObject) -> str:
    fields = " ".join(
        f"{name}={value if isinstance(value, str) and value and ' ' not in value else json.dumps(value)}"
        for name, value in body.items()
        if name not in ("event", "at")
    )
    return plain(f"{_when(body)} {body.get('event', '?')} {fields}".rstrip())


def _when(body: JsonObject) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(body.get("at") or 0))
