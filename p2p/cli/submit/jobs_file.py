"""``submit --file``: reads a job file, validates all of it before anything is sent, and submits it in batches.

The file is YAML or JSON with one job, a list of jobs or ``{"jobs": […]}``, JSON Lines, or one command per line. Jobs
have the fields of ``POST /jobs`` or the names of flags (`job_keys`), and the command line overrides them.
Errors name the file and line. Values such as ``2h`` and ``16G`` are sent as numbers. ``"#n"`` in
`depends_on` and `from` refers to job n of the file, in any batch. Jobs may also refer to each other by name (`steps`).
A job with `components` becomes several entries of one batch.

A job's `working_dir` is a local folder, relative to the file, or the root of a tree that the cluster already has.
`jobs_folders` uploads the folders after validation.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from config import documents, json_text
from config.documents import Document, RepeatedKey, Unreadable
from coordination.jobs.received import as_batch
from coordination.jobs.values.components import MAX_COMPONENTS
from p2p.cli.client import CliClient
from p2p.cli.output.terminal import say
from p2p.cli.submit import components, job_keys, source_files, steps
from p2p.cli.submit.job_keys import FREE, BadKey, arguments_of
from p2p.cli.submit.job_settings import JobSettings, about_array, key_of
from p2p.cli.submit.submission import folder_of, is_other_component, missing_file, report_reuse
from p2p.system.errors import CliError, CommandFailed, Usage
from p2p.transfer.tree import ROOT

if TYPE_CHECKING:
    from coordination.jobs.records import SubmittedBatch
NOT_SENT = "0" * 64  # placeholder for the root of a folder that is not uploaded yet
MOST_BYTES = 256 << 20  # of a file: about a million jobs
ALIAS_LIMIT = documents.AliasLimit(1_000_000, MOST_BYTES)
BATCH_JOBS = 10_000
BATCH_BYTES = 8 << 20  # half of a node's request size limit
OF_COMMANDS = ("", ".txt", ".cmds", ".commands", ".jobs", ".list", ".lst")  # files with one command per line
_KEY = re.compile(r"""["']?[\w.-]+["']?\s*:(\s|$)|[-?](\s|$)|---|[%&!*<{\[]""")  # the start of a YAML document
_JOB = re.compile(r"""(?:-\s+)?["']?(?:command|kind|jobs|components)["']?\s*:""")
_JSON = re.compile(r'[\[{\s]+"')


class FileJob(NamedTuple):
    """A job, a function that maps its fields to line numbers, and the `folder` to upload as its `working_dir`.
    `step` is its position in the file if the jobs refer to each other by name, and may have been reordered.
    `spelled` has the key or flag that set a field, where its name differs."""

    body: dict[str, Any]
    line_of: Callable[..., int]
    folder: Path | None = None
    step: int | None = None
    spelled: Mapping[str, str] = {}
    label: str | None = None  # names it in errors, in a file with components


def read(path: Path, flags: JobSettings | None = None) -> list[FileJob]:
    """Every job of the file, checked and in the order of submission. The `flags` change each one. Raises Usage
    naming file and line."""
    flags = _for_any_file(flags or JobSettings())
    try:
        found = as_written(path)
        if not found:
            raise Unreadable("contains no jobs")
        beside = Path() if path.is_relative_to("/dev") or path.is_relative_to("/proc") else path.parent
        jobs = _in_order(_checked(_as_fields(found, beside, flags), beside))
    except Unreadable as error:
        raise Usage(f"--file: {error.at(path)}") from None
    except OSError as error:
        raise Usage(f"--file: {path}: {error.strerror}") from None
    if note := next(filter(None, (about_array(job.body.get("array")) for job in found)), ""):
        say(note)
    if word := missing_file((job.body for job in jobs), beside):
        say(f"a job from a file starts in an empty folder, without {word}; to upload it, add `working-dir: .`")
    return jobs


def as_written(path: Path) -> list[FileJob]:
    """The jobs with the keys and values that the file has. Raises Unreadable and OSError."""
    jobs = _jobs(documents.read(path, MOST_BYTES), path.suffix.lower())
    source_files.note(path, [job.body for job in jobs])
    return jobs


def submit(
    client: CliClient, jobs: Sequence[FileJob], path: Path, done: Callable[[int], None] = lambda n: None
) -> SubmittedBatch:
    """Return ``{"ids", "created"}`` in the file's order. A CliError reports how many jobs were accepted before."""
    ids: list[str] = []
    created: list[bool] = []
    cached: list[bool] = []
    for batch in batches(jobs):
        bodies = [_linked(job.body, ids) for job in batch]
        try:
            response = as_batch(client.post_once("/jobs", {"jobs": bodies}))
        except CliError as error:
            raise _located(error, batch, len(ids), len(jobs), path) from None
        ids += response["ids"]
        created += response["created"]
        cached += response.get("cached") or [False] * len(batch)
        report_reuse(bodies, response["ids"], response.get("cached", ()))
        done(len(ids))
    order = [at for at, job in enumerate(jobs) if not is_other_component(job.body)]
    order.sort(key=lambda at: jobs[at].step or 0)
    whole: SubmittedBatch = {"ids": [ids[at] for at in order], "created": [created[at] for at in order]}
    if any(job.body.get("cache") for job in jobs):
        whole["cached"] = [cached[at] for at in order]
    return whole


def batches(jobs: Sequence[FileJob]) -> Iterator[list[FileJob]]:
    """Slices of at most BATCH_JOBS jobs and about BATCH_BYTES. A job's components stay in one slice."""
    batch: list[FileJob] = []
    size = 0
    for job in jobs:
        weight = len(json.dumps(job.body)) + 2
        places = MAX_COMPONENTS if "component" in job.body else 1
        is_full = len(batch) + places > BATCH_JOBS or size + weight > BATCH_BYTES
        if batch and is_full and not is_other_component(job.body):
            yield batch
            batch, size = [], 0
        batch.append(job)
        size += weight
    if batch:
        yield batch


def _linked(body: dict[str, Any], ids: Sequence[str]) -> dict[str, Any]:
    """Translate ``"#n"`` to an id if job n was in an earlier batch, else to an index in this batch."""
    return steps.linked(body, lambda job, field: _link(job, ids))


def _link(dep: str, ids: Sequence[str]) -> str:
    number, colon, end = dep.partition(":")  # "#3:ended"
    if not (number.startswith("#") and number[1:].isascii() and number[1:].isdigit()):
        return dep
    n = int(number[1:])
    return (ids[n] if n < len(ids) else f"#{n - len(ids)}") + colon + end


def _located(error: CliError, batch: Sequence[FileJob], before: int, of: int, path: Path) -> CliError:
    """The same error with the job's line, and how many jobs were accepted before."""
    sentence = error.sentence
    field = error.field if isinstance(error, CommandFailed) else ""
    if field.startswith("jobs["):
        number, _, rest = field[5:].partition("]")
        if number.isdigit() and int(number) < len(batch):
            located = problem_of(batch[int(number)], before + int(number), of, rest.lstrip("."), error.sentence)
            sentence = located.at(path)
    if before:
        sentence = f"{sentence}; the first {before} of {of} jobs were already submitted"
    made = type(error)(sentence, error.hint)
    return made


def problem_of(job: FileJob, number: int, of: int, field: str, sentence: str) -> Unreadable:
    """The error for a field of job `number` out of `of`."""
    which = f"job #{number}" if of > 1 else ""
    if job.step is not None:
        which = f"step {job.body['name']}" if job.body.get("name") else f"job #{job.step}"
    which = which if job.label is None else job.label
    field = key_of(field, job.spelled)
    return Unreadable(": ".join(filter(None, (which, field, sentence))), job.line_of(*_steps(job.body, field)))


def _steps(body: Any, field: str) -> list[str | int]:
    """Split a field path such as ``inputs.data/train.csv`` into keys, which may contain dots."""
    from coordination.jobs.kinds import field_steps  # the models of jobs are slow to import

    steps: list[str | int] = []
    while field:
        names = (
            [name for name in body if f"{field}.".startswith((f"{name}.", f"{name}["))] if type(body) is dict else []
        )
        if not names:
            return [*steps, *field_steps(field)]
        steps.append(name := max(names, key=len))
        body, field = body[name], field[len(name) :].removeprefix(".")
    return steps


# -- reading -----------------------------------------------------------------------------------------------------------


class _Text:
    """A text in YAML or JSON. Lines in JSON are looked up only if there is an error."""

    def __init__(self, text: str, *, first_line: int = 1, value: Any = None) -> None:
        """`value`: the parsed value, if it is known already."""
        self._text, self._before, self._value = text, first_line - 1, value

    @cached_property
    def document(self) -> Document:
        return documents.parse(self._text if self._value is None else json_text.for_yaml(self._text), ALIAS_LIMIT)

    @property
    def value(self) -> Any:
        return self.document.value if self._value is None else self._value

    def line_of(self, *where: str | int) -> int:
        try:
            return self._before + self.document.line_of(*where)
        except Unreadable:  # only the JSON parser accepts this text
            return self._before + 1

    def is_tilde(self, *where: str | int) -> bool:
        return self._value is None and self.document.is_tilde(*where)


def _jobs(text: str, suffix: str) -> list[FileJob]:
    if not text.strip():
        return []
    if text.lstrip().startswith("```"):
        raise Unreadable("starts with a Markdown code fence (```); remove the fence lines", 1)
    why_not_json: ValueError | RecursionError | None = None
    if text.lstrip().startswith(("{", "[", "//", "/*", "#")):
        for with_comments in (False, True):
            try:
                return _from_json(json_text.bare(text) if with_comments else text)
            except Unreadable:
                raise
            except (ValueError, RecursionError) as error:
                why_not_json = error
    if (commands := _from_commands(text, suffix)) is not None:
        return commands
    try:
        return list(_of_document(_Text(text)))
    except Unreadable as error:
        if isinstance(why_not_json, json_text.DuplicateKey) and not isinstance(error, RepeatedKey):
            raise Unreadable(str(why_not_json)) from None
        if isinstance(why_not_json, json.JSONDecodeError) and _JSON.match(json_text.bare(text)):
            raise Unreadable(f"is not JSON: {why_not_json.msg}", why_not_json.lineno) from None
        raise


def _from_json(text: str) -> list[FileJob]:
    """Jobs of one JSON value, or of JSON Lines. Raises ValueError if the text is not JSON."""
    values = json_text.several(text)
    if len(values) < 2:
        return [job for _, value in values for job in _of_document(_Text(text, value=value))]
    rows = text.split("\n")
    ends = [line - 1 for line, _ in values[1:]] + [len(rows)]
    return [
        _job(_Text("\n".join(rows[line - 1 : max(end, line)]), first_line=line, value=value), (), value)
        for (line, value), end in zip(values, ends, strict=True)
    ]


def _of_document(text: _Text) -> Iterator[FileJob]:
    """The jobs of one value: a job, a list of them, or ``{"jobs": […]}``."""
    listed = text.value
    at: tuple[str | int, ...] = ()
    if isinstance(listed, dict) and "jobs" in listed:
        for name in listed:
            if name != "jobs" and not name.startswith(FREE):
                raise Unreadable(
                    f"unknown key `{name}` beside `jobs`; keys for anchors and notes must start with "
                    f"{FREE}, as in {FREE}{name}",
                    text.line_of(name),
                )
        listed, at = listed["jobs"], ("jobs",)
        if not isinstance(listed, list) and listed is not None:
            raise Unreadable("jobs must be a list", text.line_of("jobs"))
    if isinstance(listed, list):
        for number, job in enumerate(listed):
            yield _job(text, (*at, number), job)
    elif listed is not None:
        yield _job(text, at, listed)


def _job(text: _Text, at: tuple[str | int, ...], body: Any) -> FileJob:
    """One job, without the keys that begin with FREE. Raises Unreadable."""
    if not isinstance(body, dict):
        raise Unreadable("a job is a mapping, such as command: echo hello", text.line_of(*at))
    body = {name: value for name, value in body.items() if not name.startswith(FREE)}
    for name, part in parts.items() if isinstance(parts := body.get(components.KEY), dict) else ():
        parts[name] = _job(text, (*at, components.KEY, name), part).body if isinstance(part, dict) else part
    for name in ("cwd", "working_dir", "working-dir", "outputs", "output"):
        if text.is_tilde(*at, name):
            body[name] = "~"  # YAML reads a bare ~ as null; here it means the home directory
    for name in ("depends_on", "depends-on", "from"):
        if name in body and body[name] is None:
            raise Unreadable(f'{name}: is empty; # starts a comment, so put "#0" in quotes', text.line_of(*at, name))
    for name in ("env", "params", "inputs", "outputs"):
        if name in body and body[name] is None:
            del body[name]  # all its lines are commented out
    return FileJob(body, lambda *where: text.line_of(*at, *where))


def _from_commands(text: str, suffix: str) -> list[FileJob] | None:
    """Parse a file with one shell command per line. None if the text looks like YAML."""
    rows = [(number, row.strip()) for number, row in enumerate(re.split(r"\r\n|\r|\n", text), 1)]
    rows = [(number, row) for number, row in rows if row and (not row.startswith("#") or row.startswith("#!"))]
    if not rows or _KEY.match(rows[0][1]) or any(_JOB.match(row) for _, row in rows):
        return None
    line, first = rows[0]
    if first.startswith("#!"):
        raise Unreadable("is a script, not a list of jobs; submit it as one: -- sh FILE", line)
    if first.split()[0] in ("command", "jobs"):  # not program names
        raise Unreadable(f"`{first.split()[0]}` needs a colon: `{first.split()[0]}: …`", line)
    if len(columns := re.split(r"[,;\t]", first)) > 1 and "command" in {name.strip(" \"'").lower() for name in columns}:
        raise Unreadable("is a table; a job file is YAML, JSON, or one command per line", line)
    if suffix not in OF_COMMANDS:  # otherwise each line of a program's source would become a job
        raise Unreadable("is neither YAML nor JSON; a file with one command per line must be named .txt", line)
    return [_command(number, row) for number, row in rows]


def _command(line: int, row: str) -> FileJob:
    """One job. It starts in the current folder, as with ``submit -- COMMAND``."""
    if row.endswith("\\"):
        raise Unreadable("continues on the next line; each command must be on one line", line)
    try:
        command = arguments_of(row)
    except ValueError as error:
        raise Unreadable(str(error), line) from None
    return FileJob({"command": command, "cwd": folder_of(None, no_cwd=False, has_command=True)}, lambda *_: line)


def _for_any_file(flags: JobSettings) -> JobSettings:
    """The flags in normal form. Their `working_dir` is relative to the current directory, not to the file."""
    try:
        fields = job_keys.normalized(flags.fields) if flags.fields else {}
    except BadKey as error:
        raise Usage(f"{key_of(error.args[0], flags.spelled)}: {error.args[1]}") from None
    if "working_dir" in fields:
        from p2p.cli.submit import working_folder

        with working_folder.flag_in_errors():
            fields["working_dir"] = str(working_folder.find(fields["working_dir"], Path.cwd()))
    return JobSettings(fields, flags.spelled)


def _check_shared(flags: JobSettings, jobs: Sequence[FileJob]) -> None:
    """Raises Usage for a flag that would make several jobs indistinguishable."""
    for name in ("unique_key", "publish", "name"):
        if len(jobs) > 1 and name in flags.fields and (name != "name" or any("name" in job.body for job in jobs)):
            sentence = f"{flags.spelled[name]}: cannot apply to all {len(jobs):,} jobs of the file"
            raise Usage(sentence, "set it for each job in the file")


def _with_flags(job: JobSettings, flags: JobSettings) -> JobSettings:
    job = job.with_flags(flags)
    if "cwd" in flags.fields and "working_dir" not in job.fields:  # relative to the current directory, not to the file
        job.fields["cwd"] = folder_of(flags.fields["cwd"], no_cwd=False, has_command=True)
    return job


def _as_fields(jobs: Sequence[FileJob], beside: Path, flags: JobSettings) -> list[FileJob]:
    """The jobs with the fields of ``POST /jobs``, after the flags. Raises Unreadable and Usage."""
    _check_shared(flags, jobs)
    settings: list[JobSettings] = []
    found: list[FileJob] = []
    parts: list[FileJob] = []
    whole: list[JobSettings] = []  # without the components after the first
    has_components = any(components.KEY in job.body for job in jobs)
    for number, job in enumerate(jobs):
        if has_components:
            job = job._replace(label=f"job #{number}" if len(jobs) > 1 else "")  # noqa: PLW2901
        own = settings_of(job, number, len(jobs), beside, normalize=bool(flags.fields))
        if flags.fields:
            own = [_with_flags(part, flags) for part in own]
        if components.KEY in job.body:
            components.complete(own, beside)
        whole.append(own[0])
        settings += own
        parts += [as_component(job, component) for component in own] if components.KEY in job.body else [job]
    single = {
        str(name)
        for number, job_settings in enumerate(whole)
        if job_settings.fields.get("array") is None and job_settings.fields.get("grid") is None
        for name in (f"#{number}", job_settings.fields.get("name"))
    }
    for number, (job, job_settings) in enumerate(zip(parts, settings, strict=True)):
        try:
            found.append(
                job._replace(body=job_keys.body_of(job_settings.fields, beside, single), spelled=job_settings.spelled)
            )
        except BadKey as error:
            raise problem_of(job._replace(spelled=job_settings.spelled), number, len(jobs), *error.args) from None
    return found


def settings_of(job: FileJob, number: int, of: int, beside: Path, *, normalize: bool) -> list[JobSettings]:
    """The settings of job `number` out of `of`, or those of each of its components. `normalize` prepares them for a
    merge, and takes as long as validation. Raises Unreadable and Usage."""
    found = [top := JobSettings()]
    try:
        if components.KEY in job.body:
            found = components.settings_of(job.body, beside, number)
        else:
            job_keys.read(job.body, beside, top)
            top.fields = job_keys.normalized(top.fields) if normalize else top.fields
    except BadKey as error:
        raise problem_of(job._replace(spelled=top.spelled), number, of, *error.args) from None
    return found


def as_component(job: FileJob, settings: JobSettings) -> FileJob:
    """One component of the job, whose errors have the line of its own key, or else of the one that it inherits."""
    name = settings.fields["component"]["name"]

    def line_of(*where: str | int) -> int:
        is_inherited = where and where[0] in job.body and where[0] not in job.body[components.KEY][name]
        return job.line_of(*where) if is_inherited else job.line_of(components.KEY, name, *where)

    return FileJob(settings.fields, line_of, label=": ".join(filter(None, (job.label, f"component {name}"))))


def _in_order(jobs: list[FileJob]) -> list[FileJob]:
    """Resolve the names of steps. Raises Unreadable."""
    try:
        ordered = steps.in_order([job.body for job in jobs], lambda number: jobs[number].line_of("name"))
    except steps.BadReference as error:
        raise problem_of(jobs[error.number], error.number, len(jobs), error.field, error.sentence) from None
    return jobs if ordered is None else [jobs[number]._replace(body=body, step=number) for number, body in ordered]


def _checked(jobs: Sequence[FileJob], beside: Path) -> list[FileJob]:
    """Validate every job against `JobSpec` and normalize its values. Folders are relative to `beside`. Raises
    Unreadable."""
    from pydantic import ValidationError

    from coordination.errors import InvalidInput
    from coordination.jobs.job import JobSpec, check_directions
    from coordination.jobs.validation import first_problem

    now = {"now": time.time(), "local": True}
    found: list[FileJob] = []
    folders: dict[str, Path] = {}
    for number, job in enumerate(jobs):
        body, given = job.body, job.body.get("working_dir")
        if isinstance(given, str) and not ROOT.fullmatch(given):
            if given not in folders:
                from p2p.cli.submit import working_folder

                try:
                    folders[given] = working_folder.find(given, beside)
                except Usage as error:
                    raise problem_of(job, number, len(jobs), "working_dir", error.sentence) from None
            body = {**body, "working_dir": NOT_SENT}
        try:
            spec = JobSpec.model_validate(body, strict=False, context=now)
            check_directions(spec)
        except InvalidInput as error:
            raise problem_of(job, number, len(jobs), error.field, error.detail) from None
        except ValidationError as error:
            raise problem_of(job, number, len(jobs), *first_problem(error, JobSpec)) from None
        folder = folders.get(given) if isinstance(given, str) else None
        found.append(job._replace(body=spec.model_dump(exclude_unset=True), folder=folder))
    return found
