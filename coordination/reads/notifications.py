"""The text of a job's notification, and how the API shows its delivery."""

from __future__ import annotations

from typing import Any

from config.credentials import masked_text
from coordination.causes import request_in_words
from coordination.jobs import error_text, outcome
from coordination.jobs.received import as_record
from coordination.jobs.records import JobNotification
from coordination.jobs.values import notify
from coordination.migrations import warnings as stored_warnings
from coordination.queue.commands import ResumeCheck
from coordination.queue.tables.notifications import Notification
from coordination.reads import resume_warnings
from coordination.wording import plain, span

MOST_OF_JOB = 10  # notifications in a job's record
MAX_REASON_CHARS = 600


def subject(notification: Notification) -> str:
    """``Job 1ma… (train) of ann failed``, on one line."""
    facts = notification.facts
    name = f" ({facts['name']})" if facts["name"] else ""
    owner = f" of {facts['user']}" if facts["user"] else ""
    what = {"running": "started", "cancelled": "was cancelled"}.get(facts["state"], facts["state"])
    if facts["event"] == notify.WARNING:
        what = "has a warning"
    return plain(f"{'Array' if facts.get('array') else 'Job'} {facts['id']}{name}{owner} {what}")


def summary(notification: Notification) -> str:
    """The subject with the counts of an array, or with the node, run time and error of a job."""
    facts = notification.facts
    text = subject(notification)
    if "hang" in facts:
        return plain(f"{text}: {masked_text(facts['text'])}")
    if facts["event"] == notify.WARNING:
        check = ResumeCheck(*facts["check"])
        member = f"{check.id}: " if facts["array"] else ""
        return plain(f"{text}: {member}{resume_warnings.text([check])}")
    if facts.get("worker") and facts["state"] != "cancelled":
        text += f" on {facts['worker']}"
    if facts.get("started_ms") and facts["event"] != notify.BEGIN:
        text += f" after {span(max(notification.at_ms - facts['started_ms'], 0) / 1000)}"
    if "counts" in facts:
        text += f": {outcome.counts(as_record(facts))}"
        text += f" ({request_in_words(facts['reason'])})" if facts["reason"] else ""
    elif facts["state"] in ("failed", "cancelled"):
        text += f": {masked_text(_why(facts))[:MAX_REASON_CHARS]}"
    return plain("; ".join([text, *_choices(facts)]))


def _why(facts: dict[str, Any]) -> str:
    """A notification outlives its job, and stores the error without the codes of its warnings."""
    error = facts.get("error") or ""
    failure, not_retried, _ = error_text.split(error, stored_warnings.of_job(error, completed=False))
    return outcome.why(as_record(facts | {"failure": failure, "not_retried": not_retried}))


def _choices(facts: dict[str, Any]) -> list[str]:
    """The best members that a pipeline's step took, and the warnings about them."""
    sources = facts.get("from", {}).items()
    caveats = [
        f"warning: {path!r} {source['warning']}"
        for path, source in sources
        if "member" in source and "warning" in source
    ]
    return [masked_text(line)[:MAX_REASON_CHARS] for line in (*outcome.choices(as_record(facts)), *caveats)]


def next_step(notification: Notification) -> str:
    """The command that shows more."""
    facts = notification.facts
    if facts["event"] == notify.WARNING:
        return f"p2pctl job {facts['id']}"
    if facts.get("array"):
        return f"p2pctl results {facts['id']}"
    verb = {"running": "logs --follow", "completed": "results", "failed": "logs"}.get(facts["state"], "job")
    return f"p2pctl {verb} {facts['id']}"


def shown(notification: Notification) -> JobNotification:
    return {
        "job": notification.facts["id"],
        "event": notification.facts["event"],
        "at": notification.at_ms / 1000,
        "message": summary(notification),
        "state": notification.state,
        "deliveries": [
            {"to": to, "state": state, "error": why or None} for to, (state, why) in notification.deliveries.items()
        ],
    }
