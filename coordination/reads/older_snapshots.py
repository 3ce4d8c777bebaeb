"""The warnings about attempts that did not get the newest snapshot (`coordination.queue.tables.snapshots`).

They stay in the job's record, because its final files may descend from the older snapshot.
"""

from __future__ import annotations

from coordination.job_warnings import OLDER_SNAPSHOT, SAVE_INTERRUPTED, JobWarning
from coordination.jobs.records import JobRecord
from coordination.queue.tables.job_notes import Fallback, JobNotes, PassedOver


def warnings(record: JobRecord, notes: JobNotes) -> list[JobWarning]:
    found = []
    passed_over, fallback = notes.get("passed_over"), notes.get("fallback")
    if passed_over is not None and passed_over["attempt"] < record["attempt"]:
        is_replaced = fallback is not None and passed_over["attempt"] == fallback["attempt"]
        if not is_replaced:
            found.append(_about_doubt(record, passed_over))
    if fallback is not None and fallback["attempt"] < record["attempt"]:
        found.append(_about_fallback(record, fallback))
    return found


def _about_doubt(record: JobRecord, note: PassedOver) -> JobWarning:
    attempt = note["attempt"]
    source = "the upload" if note["to_upload"] else "an older snapshot"
    text = f"from {source} for attempt {attempt + 1}"
    interrupted = filter(SAVE_INTERRUPTED.matches, record["warning_details"])
    if not any(warning["fields"].get("attempt") == attempt for warning in interrupted):  # which names the doubt
        text += f", because the newest files may be incomplete: {note['doubt']}"
    return OLDER_SNAPSHOT(text, attempt=attempt + 1, doubt=note["doubt"])


def _about_fallback(record: JobRecord, note: Fallback) -> JobWarning:
    failed = note["attempt"]
    source = "the upload" if note["to_upload"] else "another snapshot"
    text = f"from {source} for attempt {failed + 1}, because attempt {failed} failed before it saved"
    if note["switched_after"] > failed:
        text += f". That did not help, so later attempts get the same files as attempt {failed}"
    if record["state"] in ("failed", "cancelled"):
        text += f". The files of attempt {failed} may be newer: p2pctl fetch --attempt {failed} {record['id']}"
    return OLDER_SNAPSHOT(text, attempt=failed + 1, failed_attempt=failed)
