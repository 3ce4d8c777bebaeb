"""Turns the options of ``run`` into a job: merges its settings, uploads the project, and submits the job."""

from __future__ import annotations

import os
import posixpath
import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import quote

from coordination.http.connection import new_key
from coordination.job_warnings import MOST_NAMED, first_of
from coordination.jobs.received import as_record
from coordination.jobs.values import ignored_files, start_paths
from coordination.jobs.values.image_paths import DOCKER
from p2p.cli import local_node
from p2p.cli.call import Invocation, JsonObject
from p2p.cli.client import CliClient
from p2p.cli.job_numbers import short_id
from p2p.cli.output.terminal import say
from p2p.cli.run import defaults, missing_settings, project, shared_rows, streams
from p2p.cli.run.earlier_copies import EarlierCopies
from p2p.cli.run.local_paths import LocalPaths
from p2p.cli.run.opening import Opening
from p2p.cli.run.shell import piped_input
from p2p.cli.submit import command as submitting
from p2p.cli.submit import job_body, submission, working_folder
from p2p.cli.submit.working_folder import WorkingFolder
from p2p.jobfile import job_flags, job_start, project_file
from p2p.jobfile.job_settings import Body, JobSettings, is_other_component
from p2p.merge import afresh, brought_files, ledger
from p2p.system import units
from p2p.system.errors import CliError, Usage
from p2p.transfer.sending import git_state
from p2p.transfer.sending.earlier_run import EarlierRun
from p2p.transfer.sending.omitted import UNKNOWN
from p2p.transfer.sending.sender import LARGE_BYTES

if TYPE_CHECKING:
    from coordination.jobs.records import Submitted

CONNECTIONS = 5  # the most concurrent requests: three listings, a manifest and the check of redirected output
_SEARCH_PATHS = ("PATH", "PYTHONPATH", "LD_LIBRARY_PATH")
_CONTINUE_VARIABLE = "P2P_CONTINUE"


class Started(NamedTuple):
    client: CliClient
    top: Path  # of the project
    response: Submitted
    opening: Opening


def start(call: Invocation, options: dict[str, Any], *, verbose: bool, p2pctl: str, prints_output: bool) -> Started:
    """`options` are those of ``submit``, and ``continue``. `p2pctl` is how suggested commands start."""
    if options["file"] is not None:
        raise Usage("--file: run takes one command", "put its options into p2p.yaml, or use p2pctl submit --file")
    parts, about_file = _with_project_file(job_body.settings_of_options(options))
    job, *others = (_Job(part, yes=options["yes"]) for part in parts)  # rejects settings before a node is started
    top = job.top
    opening = Opening(top, verbose=verbose)
    for note in about_file:
        opening.decision(note)
    client = local_node.connect(call, CONNECTIONS)
    earlier = EarlierCopies(client, top)
    continuation, began_ns = _Continuation.of(job), time.time_ns()
    body, *bodies = (part.body(client, opening, p2pctl, earlier, continuation) for part in (job, *others))
    piped_input.declare(body)
    streams.request_long_logs(body)
    if prints_output:
        streams.request_pipes(body)
    key = options["idempotency_key"] or new_key()
    _, response = submitting.submit_one(client, body, job.settings.spelled, key, *bodies, warn=opening.problem)
    name = f", named {body['name']}" if "name" in body else ""
    say(f"this is job {short_id(as_record(response))}{name}")
    ledger.note_start(response["id"], top, began_ns, is_afresh=job.uploads and not continuation.continues)
    opening.save(response["id"])
    return Started(client, top, response, opening)


@dataclass
class _Continuation:
    """How a job treats the files of earlier runs. All its components treat them alike."""

    continues: bool
    is_chosen: bool
    has_components: bool
    own: set[str] | None = None  # see `p2p.merge.afresh.own_files`; it is set by the first component

    @classmethod
    def of(cls, job: _Job) -> _Continuation:
        """The runs of a grid would all resume from one checkpoint. The copies of a component are no grid."""
        fields = job.settings.fields
        is_grid = "grid" in fields or ("array" in fields and not job.component)
        is_chosen = job.continues is not None
        return cls(bool(job.continues) if is_chosen else not is_grid, is_chosen, bool(job.component))


class _Job:
    """The job, or one of its components. Raises Usage."""

    def __init__(self, settings: JobSettings, *, yes: bool) -> None:
        self.settings, self._yes, fields = settings, yes, _with_assignments(settings.fields)
        settings.fields = fields
        self.continues, self.component = _continue_choice(fields.get("continue")), fields.get("component")
        words, given = fields["command"], fields["working_dir"]
        if not (words[0] if words else "kind" in fields or defaults.runs_as_docker(fields)):
            if is_other_component(fields):
                raise Usage(f"{project_file.NAME}: the component {fields['component']['name']} has no command")
            raise Usage("there is no command to run", "p2pctl run -- python train.py")
        self.uploads = given != defaults.OFF and fields.get("folder", True)
        with self._keys_in_errors():
            job_start.under_engine(words, fields)
            if not self.uploads:
                self.top = project.current_folder()
            else:
                self.top = project.around_here() if given is None else job_start.find_working_dir(given).resolve()

    @contextmanager
    def _keys_in_errors(self) -> Iterator[None]:
        """An error that starts with a flag names the key instead, if p2p.yaml has the setting."""
        try:
            yield
        except CliError as error:
            if flag := re.match(r"--([a-z-]+)(?=:)", error.sentence):
                written = self.settings.spelled.get(job_flags.field_of(flag[1])[0], flag[0])
                error.sentence = written + error.sentence[flag.end() :]
            raise

    def body(
        self,
        client: CliClient,
        opening: Opening,
        p2pctl: str,
        earlier: EarlierCopies,
        continuation: _Continuation,
    ) -> JsonObject:
        """Adds the preset, and uploads the project."""
        fields = defaults.Default(fields={"name": self.top.name}).under(self.settings.fields)
        fields["name"] = fields["name"] or None
        with self._keys_in_errors():
            job_body.resolve(client, fields)
        is_first = not is_other_component(fields)
        fields, (about_gpu, *policy) = defaults.of_any_job(fields, client, uploads=self.uploads, is_first=is_first)
        opening.decision(about_gpu)
        for line in policy:
            opening.detail(line)
        opening.problem(missing_settings.about_entry_point(fields["command"]))
        continues = bool(continuation.continues and self.component)
        with self._keys_in_errors():
            if self.uploads:
                runs = earlier.of(fields["component"]["name"]) if continues and self.top == earlier.top else []
                body = _Upload(client, opening, self.top, fields).body(p2pctl, runs, continuation, yes=self._yes)
            else:
                missing_settings.settle_variables(opening, self.top, fields["command"], fields)
                body = _without_upload(opening, fields)
        if self.component:
            body["component"] = self.component | body.get("component", {})
        has_files_on_cluster = not is_first or "array" in body
        if continues and has_files_on_cluster and (earlier.run or (continuation.is_chosen and earlier.has_results)):
            say(earlier.describe(body["component"]))
        return body


def _with_project_file(flags: JobSettings) -> tuple[list[JobSettings], list[str]]:
    """The settings of the nearest p2p.yaml, changed by the flags, for the job or for each of its components. Also
    returns the lines about that file."""
    here, lines = project.current_folder(), list[str]()
    folders = project.folders_up(project.top_of(here), here)
    if (given := flags.fields.get("working_dir", defaults.OFF)) != defaults.OFF:
        top = job_start.find_working_dir(given).resolve()
        folders = project.folders_up(top, here) or [top]
    folder = next((candidate for candidate in folders if (candidate / project_file.NAME).exists()), folders[0])
    if parts := project_file.read(folder, lines.append, say):
        lines.append(f"options from {os.path.relpath(folder / project_file.NAME)} (flags override them)")
    found = []
    for part in parts or [JobSettings()]:
        preset: Body = {"working_dir": None}  # the project
        keeps_command = "command" not in flags.fields or is_other_component(part.fields)
        if "command" in part.fields and keeps_command and folder != here:
            preset["cwd"] = str(folder)  # the paths in its command are relative to it
        found.append(JobSettings(preset).changed_by(part).with_flags(flags))
    return found, lines


def _with_assignments(fields: Body) -> Body:
    """Moves ``NAME=VALUE`` from the start of the command to `env`. An image's entry point takes such arguments."""
    assignments, words = list[str](), fields.get("command", [])
    if "image" not in fields or fields.get("image_mode", DOCKER) != DOCKER:
        assignments, words = missing_settings.split_assignments(words)
    return fields | {"command": words, "env": fields.get("env", {}) | units.pairs(assignments)}


def _without_switches(fields: Body) -> Body:
    """Without the values that only switch a default off."""
    is_off = fields.get("environment") == defaults.OFF
    return fields | {"env": fields["env"] or None} | ({"environment": None} if is_off else {})


def _without_upload(opening: Opening, fields: Body) -> JsonObject:
    no_cwd, mode = bool(fields.get("no-cwd")), fields.get("image_mode")
    cwd = submission.folder_of(fields.get("cwd"), no_cwd=no_cwd, has_command=True, image_mode=mode)
    if defaults.runs_as_docker(fields):
        outputs = defaults.outputs(fields, "in its working directory")
        opening.detail(outputs.line)
        fields = outputs.under(fields)
    command = job_start.under_engine(fields["command"], fields)
    body = job_body.job_of(_without_switches(fields) | {"working_dir": None, "cwd": cwd}, command)
    git_state.add_to([body])
    return body


class _Upload:
    """The part of a job that depends on the project's files. It changes `fields`."""

    def __init__(self, client: CliClient, opening: Opening, top: Path, fields: Body) -> None:
        self._client, self._opening, self._top, self._fields = client, opening, top, fields
        self._starts_in_image = working_folder.in_image(top, fields.get("cwd"), fields.get("image_mode")) is not None
        self._place = ""
        if not self._starts_in_image:
            no_cwd, has_command = bool(fields.get("no-cwd")), bool(fields["command"])
            self._place = working_folder.place_in(top, fields.get("cwd"), no_cwd=no_cwd, has_command=has_command) or ""
            real = Path(os.path.realpath(top / self._place))
            if real != top / self._place and real.is_relative_to(top):  # the files come back to where a link leads
                fields["cwd"] = real.relative_to(top).as_posix()
                self._place = "" if real == top else fields["cwd"]

    def body(self, p2pctl: str, runs: Sequence[EarlierRun], continuation: _Continuation, *, yes: bool) -> JsonObject:
        """Uploads the project, and returns the body of the job."""
        opening, top, fields = self._opening, self._top, self._fields
        packages = defaults.environment(fields, top, top / self._place)
        (opening.detail if packages.line == defaults.HOSTS_PACKAGES else opening.decision)(packages.line)
        outputs = defaults.outputs(fields, "in its working directory" if "image" in fields else "in the project")
        opening.detail(outputs.line)
        fields |= packages.under(outputs.under(fields))
        if fields["working_dir"] is None:
            opening.detail("uploading the project (--working-dir DIR, or none; .p2pignore leaves files out)")

        def summarize(line: str) -> None:
            (opening.decision if working.chosen.size > LARGE_BYTES else opening.detail)(line)

        run = missing_settings.ProjectRun(top, self._place, fields["command"], self._inputs(), self._is_on_a_node)
        choose = partial(WorkingFolder, top, summarize=summarize, warn=opening.problem)
        working = missing_settings.settled_folder(opening, run, fields, choose)
        brought = ledger.ProjectLedger(top)
        paths = LocalPaths(
            working,
            self._place,
            brought={*brought.files, *shared_rows.collected(top)},
            inputs=self._inputs(),
            # A container does not see the node's disk.
            outputs=["."] if "image" in fields else [path for path in fields["outputs"] if path != defaults.OFF],
            is_on_a_node=cache(self._is_on_a_node),
        )
        command = job_start.under_engine(self._redirect(paths), fields)
        continues, resumes = continuation.continues, self._add_brought_files(working, brought, command, continuation)
        values = [value for name, value in fields.items() if name != "command"]
        brought_files.restore_originals(
            working, command, f"{self._place} {values}", opening.decision, continues=continues
        )
        working.earlier_runs = runs
        if fields.get("resume_with") and (resumes or (continues and continuation.is_chosen)):
            opening.decision(
                "--resume-with applies only to retries: to start from an uploaded checkpoint, name it in the command"
            )
        self._name_what_is_missing(working, paths, p2pctl)
        self._request_ignored_files(paths, command, brought)
        if ("grid" in fields or "array" in fields) and not continues:
            for path in shared_rows.created_by(top, command):
                working.leave_out(top / path, UNKNOWN)
                opening.problem(f"the runs start without the lines of earlier grids in {path} (see --continue)")
        fields = _without_switches(fields) | {"working_dir": str(top)}
        return job_body.with_folder(self._client, fields, command, yes=yes, working=working)

    def _add_brought_files(
        self, working: WorkingFolder, brought: ledger.ProjectLedger, command: list[str], continuation: _Continuation
    ) -> bool:
        """Returns whether the program continues from files of its own."""
        is_first = continuation.own is None
        if continuation.own is None:
            continuation.own = afresh.own_files(brought, command, has_components=continuation.has_components)
        unwanted = () if continuation.continues else continuation.own
        sent, withheld = brought_files.revise(
            working.chosen, brought, command, self._place, unwanted, is_first=is_first
        )
        working.project = brought_files.manifest(working.chosen, brought)
        working.on_cluster = partial(brought_files.on_cluster, brought, working.chosen)
        resumes = continuation.continues and not continuation.own.isdisjoint(sent)
        listed = partial(brought_files.listed, brought, verbose=self._opening.verbose)
        if withheld and is_first:
            self._opening.notice(f"starting afresh, without {listed(withheld)} (--continue uploads them)")
        if sent and is_first:
            line = (
                f"continuing from {listed(sent)} (--no-continue starts afresh)" if resumes else f"using {listed(sent)}"
            )
            self._opening.notice(line)
        return resumes

    def _inputs(self) -> list[str]:
        """Where the job's inputs are placed, as paths from the top."""
        places = [*self._fields.get("from", ()), *self._fields.get("inputs", ())]
        return [posixpath.normpath(posixpath.join(self._place, place)) for place in places]

    def _is_on_a_node(self, folder: Path) -> bool:
        with suppress(CliError):
            return self._client.get(f"/directory?path={quote(os.fsencode(folder))}")["exists"] is not False
        return True

    def _redirect(self, paths: LocalPaths) -> list[str]:
        """Revises the fields whose values reach the program, and returns the revised command."""
        fields = self._fields
        if self._starts_in_image or "{" in self._place:  # the way from there to the project is unknown
            return list(fields["command"])
        command = [paths.revised(word, is_program=at == 0) for at, word in enumerate(fields["command"])]
        fields["env"] = {
            name: paths.revised(value, is_search_path=_is_search_path(name, value))
            for name, value in fields["env"].items()
        }
        for name in filter(fields.get, missing_settings.IN_COMMAND):
            fields[name] = _with_texts(fields[name], paths.revised)
        return command

    def _request_ignored_files(self, paths: LocalPaths, command: list[str], brought: ledger.ProjectLedger) -> None:
        """A search path such as ``PYTHONPATH=$PWD`` needs only the uploaded code."""
        fields = self._fields
        variables = [f"{name}={value}" for name, value in fields["env"].items() if name not in _SEARCH_PATHS]
        earlier = {path: file.folder for path, file in brought.files.items()}
        ignored = paths.ignored_files([*command, *variables], earlier)
        if ignored is None or "image" in fields:
            return
        if len(ignored.packed()) > ignored_files.MAX_CHARS:
            self._opening.problem(f"too many paths are ignored to copy; if the job needs one, {ignored_files.REMEDY}")
            ignored = ignored._replace(patterns=[], withheld=[])
        elif ignored.patterns:
            self._opening.warning(
                "the command names the project's folder, so the job gets the ignored files "
                f"on a node where it can read that folder, with any checkpoints in them: {first_of(ignored.patterns)}"
            )
        fields["env"] = fields["env"] | {ignored_files.VARIABLE: ignored.packed()}

    def _name_what_is_missing(self, working: WorkingFolder, paths: LocalPaths, p2pctl: str) -> None:
        opening = self._opening
        if paths.redirected:
            line = f"paths inside the project lead to the job's copy, as {start_paths.START}/PATH: "
            opening.decision(line + first_of(list(paths.redirected)), line)
        if converted := paths.windows.converted:
            opening.decision(f"paths are passed with slashes: {first_of(list(converted.values()))}")
        notes = list(paths.notes(p2pctl))
        shown = len(notes) if opening.verbose else MOST_NAMED
        for line in notes[:shown]:
            opening.problem(line)
        if len(notes) > shown:
            opening.problem(f"{len(notes) - shown:,} more paths in the command are not uploaded (-v lists them)")
        named = {path.relative_to(self._top).as_posix() for path in paths.unsent if path.is_relative_to(self._top)}
        missing_settings.name_ignored_files(opening, working, {*named, *self._inputs()})


def _with_texts(value: Any, revise: Callable[[str], str]) -> Any:
    """The value of a field with each text in it revised."""
    if isinstance(value, dict):
        return {name: _with_texts(item, revise) for name, item in value.items()}
    if isinstance(value, list):
        return [_with_texts(item, revise) for item in value]
    return revise(value) if isinstance(value, str) else value


def _is_search_path(name: str, value: str) -> bool:
    return name.endswith("PATH") and os.pathsep in value and "://" not in value


def _continue_choice(given: bool | None) -> bool | None:
    """Whether to continue: as `given` by the flags or p2p.yaml, or else by the variable. Raises Usage."""
    text = os.environ.get(_CONTINUE_VARIABLE, "").strip().lower()
    if given is not None or not text:
        return given
    if text in ("1", "true", "yes", "on"):
        return True
    if text in ("0", "false", "no", "off"):
        return False
    raise Usage(f"{_CONTINUE_VARIABLE}: {text[:40]!r} is neither true nor false")
