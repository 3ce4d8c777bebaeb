"""Reads a job file, and turns it into validated jobs in the order of their submission.

The whole file is validated before `read` returns a job. A caller therefore never submits half of a file because of a
mistake further down. Every error names the file and the line, and the key as the user has spelled it.

A file passes through four stages, and a `FileJob` keeps its line numbers through all of them:

1. `as_written` parses the text. It is YAML or JSON with one job, a list of jobs or ``{"jobs": […]}``, JSON Lines, or
   one command per line.
2. `job_keys` translates the keys of each job to fields, and the caller's flags override those (`job_settings`). A job
   with ``components`` becomes several entries.
3. Each job is validated against `JobSpec`. Values such as ``2h`` and ``16G`` become numbers.
4. The references in `depends_on` and `from` are resolved. ``"#n"`` is job n of the file, and a name is the step with
   that name. The jobs are reordered if one needs a later one.

A job's `working_dir` is a local folder, relative to the file, or the root of a tree that the cluster already has. The
caller uploads the folders and submits the jobs, as `p2p.cli.submit.jobs_file` does.
"""

from __future__ import annotations

import difflib
import json
import re
import time
from bisect import bisect
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache, cached_property
from graphlib import CycleError, TopologicalSorter
from pathlib import Path
from typing import Any, NamedTuple

from pydantic import ValidationError

from config import documents, json_text
from config.documents import Document, RepeatedKey, Unreadable
from coordination.errors import InvalidInput
from coordination.jobs.ids import is_whole
from coordination.jobs.job import JobSpec, check_directions
from coordination.jobs.validation import first_problem
from coordination.jobs.values.sources import CONDITIONS
from p2p.jobfile import job_keys, source_files
from p2p.jobfile.job_keys import COMPONENTS, FREE, BadKey, arguments_of
from p2p.jobfile.job_settings import Body, JobSettings, about_array, is_other_component, key_of
from p2p.jobfile.job_start import Note, find_working_dir, missing_file, start_folder, working_dir_in_errors
from p2p.system.errors import Usage
from p2p.transfer.tree import ROOT

NOT_SENT = "0" * 64  # placeholder for the root of a folder that is not uploaded yet
MOST_BYTES = 256 << 20  # of a file: about a million jobs
ALIAS_LIMIT = documents.AliasLimit(1_000_000, MOST_BYTES)
OF_COMMANDS = ("", ".txt", ".cmds", ".commands", ".jobs", ".list", ".lst")  # files with one command per line
_KEY = re.compile(r"""["']?[\w.-]+["']?\s*:(\s|$)|[-?](\s|$)|---|[%&!*<{\[]""")  # the start of a YAML document
_JOB = re.compile(r"""(?:-\s+)?["']?(?:command|kind|jobs|components)["']?\s*:""")
_JSON = re.compile(r'[\[{\s]+"')
_FIRST_COMPONENT = "component.of"  # the field by which a component refers to the first one of its job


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


def read(path: Path, flags: JobSettings | None = None, *, note: Note) -> list[FileJob]:
    """Every job of the file, checked and in the order of submission. The `flags` change each one. Raises Usage
    naming file and line."""
    flags = _for_any_file(flags or JobSettings())
    note_once = cache(note)  # every job of the file may have the same start folder
    try:
        found = as_written(path, note_once)
        if not found:
            raise Unreadable("contains no jobs")
        beside = Path() if path.is_relative_to("/dev") or path.is_relative_to("/proc") else path.parent
        jobs = _in_order(_checked(_as_fields(found, beside, flags, note, note_once), beside))
    except Unreadable as error:
        raise Usage(f"--file: {error.at(path)}") from None
    except OSError as error:
        raise Usage(f"--file: {path}: {error.strerror}") from None
    if line := next(filter(None, (about_array(job.body.get("array")) for job in found)), ""):
        note(line)
    if word := missing_file((job.body for job in jobs), beside):
        note(f"a job from a file starts in an empty folder, without {word}; to upload it, add `working-dir: .`")
    return jobs


def problem_of(job: FileJob, number: int, of: int, field: str, sentence: str) -> Unreadable:
    """The error for a field of job `number` out of `of`."""
    which = f"job #{number}" if of > 1 else ""
    if job.step is not None:
        which = f"step {job.body['name']}" if job.body.get("name") else f"job #{job.step}"
    which = which if job.label is None else job.label
    field = key_of(field, job.spelled)
    return Unreadable(": ".join(filter(None, (which, field, sentence))), job.line_of(*_keys_of(job.body, field)))


def _keys_of(body: Any, field: str) -> list[str | int]:
    """Split a field path such as ``inputs.data/train.csv`` into keys, which may contain dots."""
    from coordination.jobs.kinds import field_steps  # only an error needs it, and it is slow to import

    keys: list[str | int] = []
    while field:
        names = (
            [name for name in body if f"{field}.".startswith((f"{name}.", f"{name}["))] if type(body) is dict else []
        )
        if not names:
            return [*keys, *field_steps(field)]
        keys.append(name := max(names, key=len))
        body, field = body[name], field[len(name) :].removeprefix(".")
    return keys


# -- from the text to the jobs as they are written ---------------------------------------------------------------------


def as_written(path: Path, note: Note) -> list[FileJob]:
    """The jobs with the keys and values that the file has. Raises Unreadable and OSError."""
    jobs = _jobs(documents.read(path, MOST_BYTES), path.suffix.lower(), note)
    source_files.remember(path, [job.body for job in jobs])
    return jobs


def _jobs(text: str, suffix: str, note: Note) -> list[FileJob]:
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
    if (commands := _from_commands(text, suffix, note)) is not None:
        return commands
    try:
        return list(_of_document(_Text(text)))
    except Unreadable as error:
        if isinstance(why_not_json, json_text.DuplicateKey) and not isinstance(error, RepeatedKey):
            raise Unreadable(str(why_not_json)) from None
        if isinstance(why_not_json, json.JSONDecodeError) and _JSON.match(json_text.bare(text)):
            raise Unreadable(f"is not JSON: {why_not_json.msg}", why_not_json.lineno) from None
        raise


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
    for name, part in parts.items() if isinstance(parts := body.get(COMPONENTS), dict) else ():
        parts[name] = _job(text, (*at, COMPONENTS, name), part).body if isinstance(part, dict) else part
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


def _from_commands(text: str, suffix: str, note: Note) -> list[FileJob] | None:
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
    return [_command(number, row, note) for number, row in rows]


def _command(line: int, row: str, note: Note) -> FileJob:
    """One job. It starts in the current folder, as with ``submit -- COMMAND``."""
    if row.endswith("\\"):
        raise Unreadable("continues on the next line; each command must be on one line", line)
    try:
        command = arguments_of(row)
    except ValueError as error:
        raise Unreadable(str(error), line) from None
    cwd = start_folder(None, note, no_cwd=False, has_command=True)
    return FileJob({"command": command, "cwd": cwd}, lambda *_: line)


# -- from keys and flags to fields -------------------------------------------------------------------------------------


def _as_fields(jobs: Sequence[FileJob], beside: Path, flags: JobSettings, note: Note, note_once: Note) -> list[FileJob]:
    """The jobs with the fields of ``POST /jobs``, after the flags. `note_once` gets the notes about start folders, and
    drops repetitions. Raises Unreadable and Usage."""
    _check_shared(flags, jobs)
    settings: list[JobSettings] = []
    found: list[FileJob] = []
    parts: list[FileJob] = []
    whole: list[JobSettings] = []  # without the components after the first
    has_components = any(COMPONENTS in job.body for job in jobs)
    for number, job in enumerate(jobs):
        if has_components:
            job = job._replace(label=f"job #{number}" if len(jobs) > 1 else "")  # noqa: PLW2901
        own = settings_of(job, number, len(jobs), beside, note, normalize=bool(flags.fields))
        if flags.fields:
            own = [_with_flags(part, flags, note_once) for part in own]
        if COMPONENTS in job.body:
            job_keys.complete_components(own, beside, note)
        whole.append(own[0])
        settings += own
        parts += [_as_component(job, component) for component in own] if COMPONENTS in job.body else [job]
    single = {
        str(name)
        for number, job_settings in enumerate(whole)
        if job_settings.fields.get("array") is None and job_settings.fields.get("grid") is None
        for name in (f"#{number}", job_settings.fields.get("name"))
    }
    for number, (job, job_settings) in enumerate(zip(parts, settings, strict=True)):
        try:
            body = job_keys.body_of(job_settings.fields, beside, single, note_once)
            found.append(job._replace(body=body, spelled=job_settings.spelled))
        except BadKey as error:
            raise problem_of(job._replace(spelled=job_settings.spelled), number, len(jobs), *error.args) from None
    return found


def settings_of(job: FileJob, number: int, of: int, beside: Path, note: Note, *, normalize: bool) -> list[JobSettings]:
    """The settings of job `number` out of `of`, or those of each of its components. `normalize` prepares them for a
    merge, and takes as long as validation. Raises Unreadable and Usage."""
    found = [top := JobSettings()]
    try:
        if COMPONENTS in job.body:
            found = job_keys.read_components(job.body, beside, number, note)
        else:
            job_keys.read(job.body, beside, top, note)
            top.fields = job_keys.normalized(top.fields) if normalize else top.fields
    except BadKey as error:
        raise problem_of(job._replace(spelled=top.spelled), number, of, *error.args) from None
    return found


def _as_component(job: FileJob, settings: JobSettings) -> FileJob:
    """One component of the job, whose errors have the line of its own key, or else of the one that it inherits."""
    name = settings.fields["component"]["name"]

    def line_of(*where: str | int) -> int:
        is_inherited = where and where[0] in job.body and where[0] not in job.body[COMPONENTS][name]
        return job.line_of(*where) if is_inherited else job.line_of(COMPONENTS, name, *where)

    return FileJob(settings.fields, line_of, label=": ".join(filter(None, (job.label, f"component {name}"))))


def _for_any_file(flags: JobSettings) -> JobSettings:
    """The flags in normal form. Their `working_dir` is relative to the current directory, not to the file."""
    try:
        fields = job_keys.normalized(flags.fields) if flags.fields else {}
    except BadKey as error:
        raise Usage(f"{key_of(error.args[0], flags.spelled)}: {error.args[1]}") from None
    if "working_dir" in fields:
        with working_dir_in_errors():
            fields["working_dir"] = str(find_working_dir(fields["working_dir"], Path.cwd()))
    return JobSettings(fields, flags.spelled)


def _check_shared(flags: JobSettings, jobs: Sequence[FileJob]) -> None:
    """Raises Usage for a flag that would make several jobs indistinguishable."""
    for name in ("unique_key", "publish", "name"):
        if len(jobs) > 1 and name in flags.fields and (name != "name" or any("name" in job.body for job in jobs)):
            sentence = f"{flags.spelled[name]}: cannot apply to all {len(jobs):,} jobs of the file"
            raise Usage(sentence, "set it for each job in the file")


def _with_flags(job: JobSettings, flags: JobSettings, note: Note) -> JobSettings:
    job = job.with_flags(flags)
    if "cwd" in flags.fields and "working_dir" not in job.fields:  # relative to the current directory, not to the file
        job.fields["cwd"] = start_folder(flags.fields["cwd"], note, no_cwd=False, has_command=True)
    return job


# -- validation --------------------------------------------------------------------------------------------------------


def _checked(jobs: Sequence[FileJob], beside: Path) -> list[FileJob]:
    """Validate every job against `JobSpec` and normalize its values. Folders are relative to `beside`. Raises
    Unreadable."""
    now = {"now": time.time(), "local": True}
    found: list[FileJob] = []
    folders: dict[str, Path] = {}
    for number, job in enumerate(jobs):
        body, given = job.body, job.body.get("working_dir")
        if isinstance(given, str) and not ROOT.fullmatch(given):
            if given not in folders:
                try:
                    folders[given] = find_working_dir(given, beside)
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


# -- references between the steps of a file ----------------------------------------------------------------------------


def _in_order(jobs: list[FileJob]) -> list[FileJob]:
    """Orders the jobs so that each comes after those that it needs. A step's name becomes ``#n``, its position in that
    order. Raises Unreadable."""
    try:
        ordered = _ordered([job.body for job in jobs], lambda number: jobs[number].line_of("name"))
    except _BadReference as error:
        raise problem_of(jobs[error.number], error.number, len(jobs), error.field, error.sentence) from None
    return jobs if ordered is None else [jobs[number]._replace(body=body, step=number) for number, body in ordered]


class _BadReference(Exception):
    """The `field` of job `number` refers to a step that is unknown, ambiguous or part of a cycle."""

    def __init__(self, number: int, field: str, sentence: str) -> None:
        super().__init__(sentence)
        self.number, self.field, self.sentence = number, field, sentence


def with_references(body: Body, link: Callable[[str, str], str]) -> Body:
    """The validated job with `link(job, field)` in place of each job that it refers to."""
    changes: Body = {}
    for at, dep in enumerate(body.get("depends_on", ())):
        job, colon, end = dep.rpartition(":")
        job, suffix = (job, colon + end) if colon and end in CONDITIONS else (dep, "")
        changes.setdefault("depends_on", []).append(link(job, f"depends_on[{at}]") + suffix)
    for path, source in body.get("from", {}).items():
        changes.setdefault("from", {})[path] = {**source, "job": link(source["job"], f"from.{path}")}
    if is_other_component(body):
        changes["component"] = body["component"] | {"of": link(body["component"]["of"], _FIRST_COMPONENT)}
    return body | changes if changes else body


def _ordered(bodies: Sequence[Body], line_of: Callable[[int], int]) -> list[tuple[int, Body]] | None:
    """The jobs in the order of submission, each with its position in the file. None if no job refers to a name. Raises
    _BadReference. The components of a job stay together, and count as one job for ``#n``."""
    steps = _Steps(bodies, line_of)
    needs = [steps.needed_by(number) for number in range(len(bodies))]
    firsts = {
        number: steps.find(body["component"]["of"]) for number, body in enumerate(bodies) if is_other_component(body)
    }
    if not steps.uses_names and (not firsts or len(steps.starts) == 1):
        return None
    for number, first in firsts.items():
        needs[first] |= {other: field for other, field in needs[number].items() if field != _FIRST_COMPONENT}
    order = _dependencies_first(needs, lambda number: bodies[number].get("name") or f"#{number}")
    ranks = {number: at for at, number in enumerate(order)}
    ranks |= {number: ranks[first] for number, first in firsts.items()}
    order.sort(key=lambda number: (ranks[number], number))
    places = {number: f"#{at}" for at, number in enumerate(order)}

    def link(job: str, field: str) -> str:
        return job if is_whole(job) else places[steps.find(job)]

    return [(number, with_references(bodies[number], link)) for number in order]


class _Steps:
    def __init__(self, bodies: Sequence[Body], line_of: Callable[[int], int]) -> None:
        self._bodies, self._line_of = bodies, line_of
        self._named: dict[str, list[int]] = {}
        for number, body in enumerate(bodies):
            if body.get("name"):
                self._named.setdefault(body["name"], []).append(number)
        self.starts = [number for number, body in enumerate(bodies) if not is_other_component(body)]
        self.uses_names = False

    def find(self, job: str) -> int:
        return self.starts[int(job[1:])] if job.startswith("#") else self._named[job][0]

    def needed_by(self, number: int) -> dict[int, str]:
        """The jobs of the file that this one refers to, each with the field that does."""
        needs: dict[int, str] = {}

        def record(job: str, field: str) -> str:
            if job.startswith("#") or (self._named and not is_whole(job)):  # the cluster checks the others
                if field != _FIRST_COMPONENT and (problem := self._problem(job, number)):
                    raise _BadReference(number, field, problem)
                self.uses_names |= not job.startswith("#")
                needs.setdefault(self.find(job), field)
            return job

        with_references(self._bodies[number], record)
        return needs

    def _problem(self, job: str, number: int) -> str:
        if job.startswith("#"):
            is_earlier = job[1:].isascii() and job[1:].isdigit() and int(job[1:]) < bisect(self.starts, number) - 1
            return "" if is_earlier else f"{job!r} is not an earlier job of the file"
        found = self._named.get(job, [])
        if len(found) > 1:
            return f"the steps on lines {self._line_of(found[0])} and {self._line_of(found[1])} are both named {job!r}"
        if found:
            return ""
        near = difflib.get_close_matches(job, self._named, 1)
        hint = f"did you mean {near[0]!r}?" if near else "a job outside the file needs its full id"
        return f"there is no step named {job!r}; {hint}"


def _dependencies_first(needs: Sequence[dict[int, str]], name_of: Callable[[int], str]) -> list[int]:
    """The order of the file if that is valid, because earlier jobs start first. Otherwise a topological order."""
    if all(other < number for number, others in enumerate(needs) for other in others):
        return list(range(len(needs)))
    try:
        return list(TopologicalSorter(dict(enumerate(needs))).static_order())
    except CycleError as error:
        cycle = error.args[1][::-1]
        sentence = f"the steps form a cycle: {' needs '.join(map(name_of, cycle))}"
        raise _BadReference(cycle[0], needs[cycle[0]][cycle[1]], sentence) from None
