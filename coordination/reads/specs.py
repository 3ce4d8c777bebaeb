"""Turns a stored job back into the body of ``POST /jobs``. This is the inverse of
`coordination.leader.submitting.submission`.

A field that is stored as it was submitted needs no code here. `tests/unit/coordination/reads/test_specs.py` fails for a
field that does not survive the round trip.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from config.credentials import comparable
from coordination.errors import InvalidInput
from coordination.jobs import cache_keys, fields, grids, sealing, series
from coordination.jobs.job import JobSpec
from coordination.jobs.job_texts import JobTexts
from coordination.jobs.kinds import Kind, Kinds
from coordination.jobs.lane import ONE_CPU, shown_requires
from coordination.jobs.limits import IDLE_SECONDS
from coordination.jobs.provenance import TEMPLATE, TEXTS
from coordination.jobs.records import Input
from coordination.jobs.requirements import Requires
from coordination.jobs.values import choices, components, kept_paths, sources
from coordination.jobs.values.indexes import PLACEHOLDER, parse
from coordination.migrations.notes_in_specs import without_notes
from coordination.queue.commands import NewJob
from coordination.queue.specs import changed, job_of_template, parsed
from coordination.queue.tables import deleted_files
from coordination.queue.versions.choosing import late_inputs
from coordination.queue.versions.serving import unchosen_inputs
from coordination.reads import trace
from coordination.reads.files.names import FileReads
from coordination.reads.numbers import JobNumbers

_JOB = (
    "SELECT seq, id, kind, grp, priority, coalesce(asked, (SELECT requires FROM shapes s WHERE s.shape = j.shape)), "
    "max_attempts, backoff_ms, timeout_ms, 0, unique_key, NULL, spec, no_retry FROM jobs j WHERE id = ?"
)
_ARRAY = "SELECT seq, template, indexes, unique_key FROM arrays WHERE id = ?"
_INDEX = re.compile(r"0|[1-9][0-9]{0,7}")
_OWNER = re.compile(r"^@[^/]+/")  # the prefix of a user's unique key


class SpecInQueue(NamedTuple):
    """A job or array as the queue has it. For an array member, `job` is the array's template."""

    job: NewJob
    member: int | None  # its index
    deleted: dict[str, str]  # field -> why its files are gone


class StoredJobs:
    """On the connection of a `QueueReader`, whose thread it shares. `run` executes a statement there."""

    def __init__(self, run: Callable[..., Any], files: FileReads) -> None:
        self._run, self._files = run, files

    def find(self, id: str) -> SpecInQueue | None:
        """The job, array or member with this id, without its dependencies. The member need not have a
        record."""
        array, dot, index = id.partition(".")
        if (row := self._run(_ARRAY, (array,)).fetchone()) is not None:
            job = job_of_template(row[1])
            job = job._replace(array=row[2], unique_key=None if dot else row[3])
            if dot and not (_INDEX.fullmatch(index) and parse(job.array).position(int(index)) is not None):
                return None
            if dot and late_inputs(parsed(job.spec)):  # each member has chosen its own versions
                for (spec,) in self._run("SELECT spec FROM jobs WHERE id = ?", (id,)).fetchall():
                    job = job._replace(spec=changed(job.spec, {"inputs": parsed(spec)["inputs"]}))
            return SpecInQueue(job, int(index) if dot else None, self._deleted(row[0], job))
        if (row := self._run(_JOB, (id,)).fetchone()) is None:
            return None
        seq, *columns, no_retry = row
        job = NewJob(*columns)
        job = job._replace(depends_on=(), no_retry=no_retry or "", spec=without_notes(job.spec))
        return SpecInQueue(job, None, self._deleted(seq, job))

    def spec_of(self, id: str) -> bytes | None:
        """The stored spec of a job or of an array member."""
        return next((spec for (spec,) in self._run("SELECT spec FROM jobs WHERE id = ?", (id,)).fetchall()), None)

    def _deleted(self, seq: int, job: NewJob) -> dict[str, str]:
        carried, found = parsed(job.spec), {}
        if (root := carried.get("working_dir")) and not self._files.needed([root]):
            deletion = self._files.deletion(seq)
            found["working_dir"] = f"its code was {deleted_files.describe(deletion) if deletion else 'deleted'}"
        for path, job_input in unchosen_inputs(carried).items():
            if "versions" in job_input:
                if deleted := self._files.deleted_among(job_input["name"], job_input["versions"]):
                    found[f"inputs.{path}"] = f"its input {deleted}"
            elif "root" in job_input:
                version = self._files.find(job_input["name"], job_input["version"])
                # Without `PutFiles.numbers_once`, other content may have got the number of a dropped version.
                if version is None or version.root != job_input["root"]:
                    found[f"inputs.{path}"] = f"its input {job_input['name']}@{job_input['version']} was deleted"
        for path, received in carried.get("from", {}).items():
            source = received.get("member", received["job"])
            if (number := JobNumbers(self._run).of(source)) is None:
                found[f"from.{path}"] = f"the record of {source} was deleted"
            elif deletion := self._files.deletion(number):
                found[f"from.{path}"] = f"the outputs of {source} were {deleted_files.describe(deletion)}"
        return found


def body_of(stored: SpecInQueue, kinds: Kinds) -> dict[str, Any]:
    """The body that submits the same job again, with the same versions of its inputs. It has no owner, no earliest
    start and no field that has its default. An array member becomes an array with one member."""
    job, carried = stored.job, parsed(stored.job.spec)
    values: dict[str, Any] = {
        name: carried.get(key, fields.STORED_DEFAULTS[key]) for key, name in fields.STORED.items()
    }
    template, inputs = carried.get(TEMPLATE, {}), unchosen_inputs(carried)
    values |= template | {
        "kind": job.kind,
        "group": job.group,
        "priority": job.priority,
        "requires": shown_requires(job.requires) | ({"cpus": 1.0} if ONE_CPU in carried else {}),
        "timeout_seconds": job.timeout_ms / 1000 if job.timeout_ms and carried.get("own_limit") else None,
        "max_attempts": job.max_attempts,
        "retry_backoff_seconds": job.backoff_ms / 1000,
        "no_retry_exit_codes": [int(code) if code.isdigit() else code for code in job.no_retry.split(",") if code],
        "unique_key": _given_key(job.unique_key, is_triggered="after" in carried.get(series.MARK, ())),
        "array": (job.array or None) if stored.member is None else str(stored.member),
        "user": None,
        "env": {name: value for name, value in values["env"].items() if name != trace.VARIABLE},
        "secrets": sealing.named_secrets(values["secrets"]),
        "inputs": {path: _input(job_input) for path, job_input in inputs.items() if path not in values["follow"]},
        "from": {path: _source(source) for path, source in values["from"].items()},
    }
    values["command"] = values["command"] or None  # the image's
    if component := values["component"]:  # `of` is its place in a batch of the components, in the order of `ids`
        own = {key: component[key] for key in ("name", "continues", *components.DEFAULTS) if component.get(key)}
        values["component"] = own | ({} if component["job"] == job.id else {"of": "#0"})
    if carried.get(kept_paths.KEPT) == kept_paths.NONE:
        values["outputs"] = [kept_paths.NONE]
    if values["service"]:
        values |= {"max_attempts": None, "unique_key": None}
    implied = sources.dependencies((), values["from"].values())
    values["depends_on"] = [dep for dep in job.depends_on if dep not in implied]
    if "grid" in carried:
        values |= {key: carried.get(key) for key in grids.KEYS} | {"array": None}
        values["at_once"] = parse(job.array).at_once or None
        if stored.member is not None:
            values = _grid_member(values, stored.member)
    defaults: dict[str, Any] = fields.DEFAULTS | {"requires": {}}
    if (kind := kinds.by_name.get(job.kind)) is not None:
        defaults |= {name: getattr(kind, name) for name in fields.KIND_DEFAULTS}
        defaults["requires"] = defaults["requires"].demands()
        # A value that was given is no default, even if it is equal to one.
        defaults |= dict.fromkeys(set(carried.get("given", ())) - kind.model_fields_set)
        if kind.command is not None and "command" not in template and _has_command_of_kind(values, kinds):
            values["command"] = None
    if TEXTS in template:
        values |= _unfilled_texts(values, kind or Kind(), carried)
    # A stored "resume" may have been asked for, so it is always shown.
    defaults["on_hang"] = "warn" if fields.default_on_hang(values) == "warn" else None
    if values["interactive"]:
        defaults |= {"max_attempts": 1, "preemptible": False, "idle_seconds": IDLE_SECONDS}
    if of_kind := defaults["requires"]:  # the job has its own value for each, so that a merge with the kind keeps it
        values["requires"] = Requires().model_dump(include=set(of_kind)) | values["requires"]
        del defaults["requires"]
    return {name: values[name] for name in JobSpec.model_fields if values.get(name) not in (None, defaults.get(name))}


def _given_key(unique_key: str | None, *, is_triggered: bool) -> str | None:
    if unique_key is None or is_triggered or cache_keys.step_of(unique_key):
        return None
    return _OWNER.sub("", unique_key)


def _input(stored: Input) -> str:
    if "url" in stored:
        return stored["url"]
    if "choice" in stored:
        return str(choices.VersionChoice(stored["name"], stored["choice"], stored.get("versions")))
    return f"{stored['name']}@{stored['version']}" if stored["version"] else stored["name"]


def _source(stored: Mapping[str, Any]) -> dict[str, str]:
    return {key: stored[key] for key in ("job", "best") if key in stored}


def _grid_member(values: Mapping[str, Any], index: int) -> dict[str, Any]:
    """A grid with the one run of this index. The run gets the index 1, so its old index is filled in."""
    row = grids.Grid(values["grid"], values["samples"], values["seed"]).row(index)
    shared = json.dumps({**values, **dict.fromkeys((*grids.KEYS, "at_once"))})
    return {**json.loads(shared.replace(PLACEHOLDER, str(index))), "grid": [row]}


def _has_command_of_kind(values: Mapping[str, Any], kinds: Kinds) -> bool:
    """Whether the kind's template still gives the job's command."""
    with suppress(InvalidInput):
        spec = JobSpec.model_construct(params=values["params"], array=values["array"], **values.get(TEXTS, {}))
        return bool(kinds.command(spec, values["kind"]) == values["command"])
    return False


def _unfilled_texts(values: Mapping[str, Any], kind: Kind, carried: Mapping[str, Any]) -> dict[str, Any]:
    """The `env` and `name` with their placeholders, wherever these still give the job's texts. A default of the kind
    may have changed."""
    of_grid = grids.Grid(*map(carried.get, grids.KEYS)).names if "grid" in carried else ()  # type: ignore[arg-type]
    spec = JobSpec.model_construct(command=values["command"], params=values["params"], array=values["array"])
    texts = JobTexts(spec, kind, of_grid)
    given_env, given_name = values[TEXTS].get("env", {}), values[TEXTS].get("name")
    env, name = dict(values["env"]), values["name"]
    with suppress(InvalidInput):
        for variable, text in texts.env(given_env).items():
            if comparable(text) == comparable(carried["env"][variable]):
                env[variable] = given_env[variable]
        if given_name is not None and texts.name(given_name, given_env) == carried.get("name"):
            name = given_name
    return {"env": env, "name": name}


def input_roots(stored: SpecInQueue) -> dict[str, str]:
    """The root of each named input, by path."""
    return {
        path: job_input["root"]
        for path, job_input in parsed(stored.job.spec).get("inputs", {}).items()
        if "root" in job_input
    }
