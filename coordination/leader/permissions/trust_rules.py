"""The leader's use of `coordination.scheduling.trust` outside placement: loading the rules, and deciding and
recording which attempts are confined."""

from __future__ import annotations

import json
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any, NamedTuple

from config.credentials import comparable
from config.secret_names import CREDENTIALS
from coordination.errors import OutcomeUnknown, Refused
from coordination.job_warnings import MOST_NAMED, first_of
from coordination.jobs.features import CONFINE, TAKES_UNTRUSTED_CODE
from coordination.jobs.lane import with_members_code
from coordination.jobs.sealing import sealed_values
from coordination.jobs.spelling import spelling_of
from coordination.queue import commands as c
from coordination.queue import origins, specs
from coordination.queue.claimed import Claimed
from coordination.queue.tables.access import POOL, UNTRUSTED_NODE, USER
from coordination.queue.tables.attempt_notes import Confinement
from coordination.reads.reader import QueueReader
from coordination.scheduling import secret_releases
from coordination.scheduling.secret_releases import Recipient, owner_and_name
from coordination.scheduling.trust import KIND, NAME, Trust

log = logging.getLogger(__name__)

# The kinds of records that `p2p.access` writes.
_REMOVED_USER, _SECRET = "removed_user", "secret"

Attempts = dict[tuple[str, int], Confinement]  # by job and number


def stored(reader: QueueReader) -> tuple[int, Trust]:
    """The version of the access records, and the rules in them."""
    access = reader.access
    record = json.loads(access.body(KIND, NAME) or "{}")
    marked, paths = set(access.names(_SECRET, containing='"trusted_only":true')), access.names(_SECRET)
    names = {owner_and_name(path)[1] for path in paths if path in marked or not owner_and_name(path)[0]}
    return access.version(), Trust(
        confines=bool(record.get("enabled")),
        confined_users=_members(reader) if record.get("enabled") else frozenset(),
        allowed=frozenset(record.get("allowed", ())),
        untrusted=frozenset(access.names(UNTRUSTED_NODE)),
        secrets={path: path in marked for path in paths if owner_and_name(path)[1] in names},
        released={
            Recipient(kind, name): frozenset(json.loads(access.body(kind, name)).get(secret_releases.FIELD, ()))
            for kind in (POOL, UNTRUSTED_NODE)
            for name in access.names(kind, containing=secret_releases.FIELD)
        },
    )


def _members(reader: QueueReader) -> frozenset[str]:
    """The users who are not admins, with those who were removed."""
    roles = {user: json.loads(body)["role"] for user, body in reader.access.of_kind(USER).items()}
    return frozenset(user for user in (*roles, *reader.access.names(_REMOVED_USER)) if roles.get(user) != "admin")


def with_authors(
    jobs: Sequence[c.NewJob], originals: Mapping[int, str], reader: QueueReader
) -> tuple[tuple[c.NewJob, ...], list[str]]:
    """Marks an admin's reruns of members' jobs, and of such reruns. Also returns warnings."""
    marked, members, said = list(jobs), _members(reader), set()
    for n, id in originals.items():
        spec, original = specs.parsed(jobs[n].spec), reader.stored.find(id)
        if original is None or spec.get("user") in members:
            continue
        earlier = specs.parsed(original.job.spec)
        if author := earlier["user"] if earlier.get("user") in members else earlier.get(origins.AUTHOR):
            changed = specs.changed(jobs[n].spec, {origins.AUTHOR: author})
            marked[n] = jobs[n]._replace(spec=changed, requires=with_members_code(jobs[n].requires))
            said.add(f"it runs code of the member {author}, and may be confined; `p2pctl why` will say")
            new, old = (set(map(comparable, sealed_values(job))) for job in (spec, earlier))
            of_author = {CREDENTIALS} if new <= old and earlier.get("user") == author else set()
            if names := sorted(set(spec.get("secrets", {}).values()) - of_author):
                said.add(f"the code of the member {author} gets your secrets: {first_of(names)}")
    return tuple(marked), sorted(said)[:MOST_NAMED]


class ConfinementCause(NamedTuple):
    """Why an attempt should be confined, regardless of its owner."""

    text: str
    remedy: str = ""  # empty if the submitter has asked for it


def cause_of(job: Claimed) -> ConfinementCause | None:
    if b'"confine":' in job.spec and specs.parsed(job.spec).get("confine"):
        return ConfinementCause("it was submitted with `confine`")
    return _untrusted_origin(job)


def needs_of_code(job: Claimed, trust: Trust) -> frozenset[str]:
    """The features that an attempt needs because of where its code may come from."""
    if trust.confines and _untrusted_origin(job):
        return frozenset({TAKES_UNTRUSTED_CODE})
    return frozenset()


def _untrusted_origin(job: Claimed) -> ConfinementCause | None:
    """An attempt that the queue has not examined, such as a future one, is assumed to restore its job's files."""
    if job.untrusted is None and origins.ANY not in job.spec:
        return None
    spec = specs.parsed(job.spec)
    spelling = spelling_of(spec)
    option = spelling.option("--trusted-only")
    if author := spec.get(origins.AUTHOR):
        remedy = f"if you trust its code, pass the output of `p2pctl job {job.id} --spec` to `p2pctl submit --file`"
        return ConfinementCause(f"it reruns a job of the member {author}", remedy)
    if path := spec.get(origins.INPUT):
        remedy = f"to avoid that, submit the jobs that produce it with {option}"
        return ConfinementCause(f"its input {path!r} derives from an untrusted node", remedy)
    if (mark := job.untrusted) and (cause := mark["cause"] if mark["seen"] == job.attempt else "files"):
        if cause == "components":
            origin = f"the untrusted node {mark['node']}" if mark["node"] else "an input from an untrusted node"
            return ConfinementCause(
                f"a component of its job has used {origin}", "to avoid that, set trusted_only for all of them"
            )
        what = "its gang includes" if cause == "gang" else "it starts from files that derive from"
        remedy = f"to avoid that, {spelling.give('submit it again with', option)}"
        return ConfinementCause(f"{what} the untrusted node {mark['node']}", remedy)
    return None


def confine(
    job: dict[str, Any], cause: ConfinementCause | None, trust: Trust, features: Collection[str]
) -> Confinement:
    """Sets `confined` and `confined_because` in a job that is about to be sent to a worker with these features. Returns
    the note, in which the list of nodes is still empty."""
    is_members, note = job["user"] in trust.confined_users, Confinement(unconfined_on=[])
    if cause and (trust.confines or not cause.remedy):
        note["because"] = "; ".join(filter(None, cause))
    elif not is_members:
        return Confinement(exposed_on=[], because=cause.text) if cause else {}
    if CONFINE in features:
        job |= {"confined": True} | ({"confined_because": note["because"]} if "because" in note else {})
    return note


def confine_all(
    jobs: Mapping[str, list[dict[str, Any]]],
    causes: Mapping[str, ConfinementCause],
    trust: Trust,
    features_of: Callable[[str], Collection[str]],
) -> Attempts:
    """`jobs` are by worker, and `causes` by job."""
    attempts: Attempts = {}
    for worker, its in jobs.items():
        for job in its:
            if note := confine(job, causes.get(job["id"]), trust, features_of(worker)):
                note = attempts.setdefault((job["id"], job["attempt"]), note)
                if not job.get("confined"):
                    note["exposed_on" if "exposed_on" in note else "unconfined_on"].append(worker)
    return attempts


async def note_confined(propose: Callable[[c.Command], Awaitable[Any]], at_ms: int, attempts: Attempts) -> None:
    """Without its note an attempt counts as unconfined, so that its owner cannot enter it."""
    notes = tuple(c.AttemptNote(*attempt, json.dumps(note)) for attempt, note in attempts.items())
    try:
        await propose(c.NoteAttempts(at_ms, notes))
    except (Refused, OutcomeUnknown) as error:
        log.warning("it may not be on record that %d attempts are confined: %s", len(notes), error)
