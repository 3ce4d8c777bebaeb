"""Turns the options of ``run`` into a job: completes them, uploads the project, and submits the job."""

from __future__ import annotations

import os
import posixpath
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import quote

from coordination.http.connection import new_key
from coordination.job_warnings import MOST_NAMED, first_of
from coordination.jobs.received import as_record
from coordination.jobs.values import ignored_files, start_paths
from coordination.jobs.values.image_paths import DOCKER, follows_docker
from p2p.cli import ledger, local_node, units
from p2p.cli.call import Invocation, JsonObject
from p2p.cli.client import CliClient
from p2p.cli.job_numbers import short_id
from p2p.cli.output.terminal import say
from p2p.cli.run import afresh, brought_files, defaults, missing_settings, project, shared_rows, streams
from p2p.cli.run.earlier_copies import EarlierCopies
from p2p.cli.run.local_paths import LocalPaths
from p2p.cli.run.opening import Opening
from p2p.cli.run.original_upload import restore_originals
from p2p.cli.run.shell import piped_input
from p2p.cli.submit import command as submitting
from p2p.cli.submit import project_file, submission, working_folder
from p2p.cli.submit.submission import OF_WHOLE_JOB, is_other_component
from p2p.cli.submit.working_folder import WorkingFolder
from p2p.system import portable
from p2p.system.errors import CliError, Usage
from p2p.transfer.sending import git_state
from p2p.transfer.sending.earlier_run import EarlierRun
from p2p.transfer.sending.omitted import UNKNOWN
from p2p.transfer.sending.sender import LARGE_BYTES

if TYPE_CHECKING:
    from coordination.jobs.records import Submitted

Options = dict[str, Any]
CONNECTIONS = 5  # the most concurrent requests: three listings, a manifest and the check of redirected output
_SEARCH_PATHS = ("PATH", "PYTHONPATH", "LD_LIBRARY_PATH")


class Started(NamedTuple):
    client: CliClient
    top: Path  # of the project
    response: Submitted
    opening: Opening


def start(call: Invocation, options: Options, *, verbose: bool, p2pctl: str, prints_output: bool) -> Started:
    """`options` are those of ``submit``, and ``continue``. `p2pctl` is how suggested commands start."""
    if options["file"] is not None:
        raise Usage("--file: run takes one command", "put its options into p2p.yaml, or use p2pctl submit --file")
    all_options, about_file = _with_project_file(options)
    job, *others = map(_Job, all_options)  # rejects options before a node is started
    top, options = job.top, job.options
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
    _, response = submitting.submit_one(client, body, job.flags, key, *bodies, warn=opening.problem)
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
    own: set[str] | None = None  # see `afresh.own_files`; it is set by the first component

    @classmethod
    def of(cls, job: _Job) -> _Continuation:
        """The runs of a grid would all resume from one checkpoint. The copies of a component are no grid."""
        options = job.options
        is_grid = options["grid"] or options["grid_file"] or (options["array"] and not job.component)
        is_chosen = job.continues is not None
        return cls(bool(job.continues) if is_chosen else not is_grid, is_chosen, bool(job.component))


class _Job:
    """The job, or one of its components. Raises Usage."""

    def __init__(self, options: Options) -> None:
        self.continues = afresh.choice(options.pop("continue"))
        self.component = options.pop("component", None)
        self.options = options = _with_assignments(options)
        self.flags = flags = submitting.flags_of(options)
        words, given = options["command"], flags["working-dir"]
        self._is_docker = bool(flags["image"] and follows_docker(flags["image-mode"] or DOCKER))
        if not (words[0] if words else options["kind"] or self._is_docker):
            if self.component and "of" in self.component:
                raise Usage(f"{project_file.NAME}: the component {self.component['name']} has no command")
            raise Usage("there is no command to run", "p2pctl run -- python train.py")
        _under_engine(words, options)
        self.uploads = given != defaults.OFF and not options["no_folder"]
        if not self.uploads:
            self.top = project.current_folder()
        else:
            self.top = project.around_here() if given is None else working_folder.find(given).resolve()

    def body(
        self,
        client: CliClient,
        opening: Opening,
        p2pctl: str,
        earlier: EarlierCopies,
        continuation: _Continuation,
    ) -> JsonObject:
        """Fills in the defaults, and uploads the project."""
        flags, options, role = self.flags, self.options, {"component": self.component} if self.component else {}
        submitting.resolve(client, flags, options)
        flags["name"] = self.top.name if flags["name"] is None else flags["name"] or None
        is_first = not is_other_component(role)
        about_gpu, *policy = defaults.of_any_job(
            flags, client, uploads=self.uploads, is_first=is_first, is_component=bool(role)
        )
        opening.decision(about_gpu)
        for line in policy:
            opening.detail(line)
        opening.problem(missing_settings.about_entry_point(options["command"]))
        continues = bool(continuation.continues and self.component)
        if self.uploads:
            runs = earlier.of(self.component["name"]) if continues and self.top == earlier.top else []
            upload = _Upload(client, opening, self.top, flags, options)
            body = upload.body(p2pctl, runs, continuation)
        else:
            missing_settings.settle_variables(opening, self.top, options["command"], flags)
            body = _without_upload(opening, flags, options, keeps_outputs=self._is_docker)
        if self.component:
            body["component"] = self.component | body.get("component", {})
        has_files_on_cluster = not is_first or "array" in body
        if continues and has_files_on_cluster and (earlier.run or (continuation.is_chosen and earlier.has_results)):
            say(earlier.describe(body["component"]))
        return body


def _with_project_file(options: Options) -> tuple[list[Options], list[str]]:
    """Completes the options from the nearest p2p.yaml, for the job or for each of its components. Also returns the
    lines about that file."""
    here, lines = project.current_folder(), list[str]()
    folders = project.folders_up(project.top_of(here), here)
    if options["working_dir"] not in (None, defaults.OFF):
        top = working_folder.find(options["working_dir"]).resolve()
        folders = project.folders_up(top, here) or [top]
    folder = next((candidate for candidate in folders if (candidate / project_file.NAME).exists()), folders[0])
    from_file = project_file.flags_in(folder, lines.append)
    shared, found = options | dict.fromkeys((*OF_WHOLE_JOB, "command")), list[Options]()
    for job, given in [(from_file, options), *((other, shared) for other in from_file.pop("others", ()))]:
        if job.get("working_dir") == str(folder / defaults.OFF):
            job["working_dir"] = defaults.OFF
        if job.get("command") and not given["command"] and folder != here:
            job.setdefault("cwd", str(folder))  # the paths in its command are relative to it
        found.append(project_file.with_flags(job, given))
    if from_file:
        lines.append(f"options from {os.path.relpath(folder / project_file.NAME)} (flags override them)")
    return found, lines


def _with_assignments(options: Options) -> Options:
    """Moves ``NAME=VALUE`` from the start of the command to ``--env``. An image's entry point takes such arguments."""
    assignments, words = list[str](), options["command"] or []
    if not options["image"] or (options["image_mode"] or DOCKER) != DOCKER:
        assignments, words = missing_settings.split_assignments(words)
    return options | {"command": words, "env": [*(options["env"] or ()), *assignments]}


def _under_engine(words: Sequence[str], options: Options) -> list[str]:
    per_node = options["nproc_per_node"]
    return submission.under_engine(words, cluster=options["cluster"], torchrun=options["torchrun"], per_node=per_node)


def _without_upload(opening: Opening, flags: Options, options: Options, *, keeps_outputs: bool) -> JsonObject:
    mode = flags["image-mode"]
    cwd = submission.folder_of(flags["cwd"], no_cwd=options["no_cwd"], has_command=True, image_mode=mode)
    flags |= {"working-dir": None, "cwd": cwd}
    if flags["environment"] == defaults.OFF:
        flags["environment"] = None
    if keeps_outputs or flags["output"]:
        opening.detail(defaults.outputs(flags, "in its working directory"))
    git_state.add_to([body := submitting.job_of(flags, _under_engine(options["command"], options))])
    return body


class _Upload:
    """The part of a job that depends on the project's files. It changes `flags`."""

    def __init__(self, client: CliClient, opening: Opening, top: Path, flags: Options, options: Options) -> None:
        self._client, self._opening, self._top, self._flags, self._options = client, opening, top, flags, options
        self._starts_in_image = working_folder.in_image(top, flags["cwd"], flags["image-mode"]) is not None
        self._place = ""
        if not self._starts_in_image:
            has_command = bool(options["command"])
            place = working_folder.place_in(top, flags["cwd"], no_cwd=options["no_cwd"], has_command=has_command)
            self._place = place or ""
            real = Path(os.path.realpath(top / self._place))
            if real != top / self._place and real.is_relative_to(top):  # the files come back to where a link leads
                flags["cwd"] = real.relative_to(top).as_posix()
                self._place = "" if real == top else flags["cwd"]

    def body(self, p2pctl: str, runs: Sequence[EarlierRun], continuation: _Continuation) -> JsonObject:
        """Uploads the project, and returns the body of the job."""
        opening, top, flags, options = self._opening, self._top, self._flags, self._options
        packages = defaults.environment(flags, options["command"], top, top / self._place)
        (opening.detail if packages == defaults.HOSTS_PACKAGES else opening.decision)(packages)
        opening.detail(defaults.outputs(flags, "in its working directory" if flags["image"] else "in the project"))
        if flags["working-dir"] is None:
            opening.detail("uploading the project (--working-dir DIR, or none; .p2pignore leaves files out)")

        def summarize(line: str) -> None:
            (opening.decision if working.chosen.size > LARGE_BYTES else opening.detail)(line)

        run = missing_settings.ProjectRun(top, self._place, options["command"], self._inputs(), self._is_on_a_node)
        choose = partial(WorkingFolder, top, summarize=summarize, warn=opening.problem)
        working = missing_settings.settled_folder(opening, run, flags, choose)
        brought = ledger.ProjectLedger(top)
        paths = LocalPaths(
            working,
            self._place,
            brought={*brought.files, *shared_rows.collected(top)},
            inputs=self._inputs(),
            outputs=["."]
            if flags["image"]
            else [
                path for path in flags["output"] or () if path != defaults.OFF
            ],  # a container does not see the node's disk
            is_on_a_node=cache(self._is_on_a_node),
        )
        command = _under_engine(self._redirect(paths), options)
        continues, resumes = continuation.continues, self._add_brought_files(working, brought, command, continuation)
        restore_originals(working, command, f"{self._place} {flags}", opening.decision, continues=continues)
        working.earlier_runs = runs
        if flags["resume-with"] and (resumes or (continues and continuation.is_chosen)):
            opening.decision(
                "--resume-with applies only to retries: to start from an uploaded checkpoint, name it in the command"
            )
        self._name_what_is_missing(working, paths, p2pctl)
        self._request_ignored_files(paths, command, brought)
        if (options["grid"] or options["grid_file"] or options["array"]) and not continues:
            for path in shared_rows.created_by(top, command):
                working.leave_out(top / path, UNKNOWN)
                opening.problem(f"the runs start without the lines of earlier grids in {path} (see --continue)")
        upload = partial(submitting.with_folder, no_cwd=options["no_cwd"], yes=options["yes"], working=working)
        return upload(self._client, flags, command, str(top))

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
        places = list(self._flags.get("from") or ())
        with suppress(units.InvalidValue):  # it is reported with the other flags
            places += units.inputs(self._flags["input"] or ())
        return [posixpath.normpath(posixpath.join(self._place, place)) for place in places]

    def _is_on_a_node(self, folder: Path) -> bool:
        with suppress(CliError):
            return self._client.get(f"/directory?path={quote(os.fsencode(folder))}")["exists"] is not False
        return True

    def _redirect(self, paths: LocalPaths) -> list[str]:
        """Revises the flags whose values reach the program, and returns the revised command."""
        flags, words = self._flags, self._options["command"]
        if self._starts_in_image or "{" in self._place:  # the way from there to the project is unknown
            return list(words)
        command = [paths.revised(word, is_program=at == 0) for at, word in enumerate(words)]
        with suppress(units.InvalidValue):
            flags["env"] = [
                f"{name}={paths.revised(value, is_search_path=_is_search_path(name, value))}"
                for name, value in units.environment(flags["env"]).items()
            ]
        if portable.WINDOWS and flags["resume-with"]:  # splitting it as a line of shell would remove its backslashes
            flags["resume-with"] = list(map(portable.with_slashes, flags["resume-with"]))
        for flag in ("grid", "param", "resume-with"):
            flags[flag] = flags[flag] and list(map(paths.revised, flags[flag]))
        return command

    def _request_ignored_files(self, paths: LocalPaths, command: list[str], brought: ledger.ProjectLedger) -> None:
        """A search path such as ``PYTHONPATH=$PWD`` needs only the uploaded code."""
        flags = self._flags
        variables = [word for word in flags["env"] if word.partition("=")[0] not in _SEARCH_PATHS]
        earlier = {path: file.folder for path, file in brought.files.items()}
        ignored = paths.ignored_files([*command, *variables], earlier)
        if ignored is None or flags["image"]:
            return
        if len(ignored.packed()) > ignored_files.MAX_CHARS:
            self._opening.problem(f"too many paths are ignored to copy; if the job needs one, {ignored_files.REMEDY}")
            ignored = ignored._replace(patterns=[], withheld=[])
        elif ignored.patterns:
            self._opening.warning(
                "the command names the project's folder, so the job gets the ignored files "
                f"on a node where it can read that folder, with any checkpoints in them: {first_of(ignored.patterns)}"
            )
        flags["env"] = [*flags["env"], f"{ignored_files.VARIABLE}={ignored.packed()}"]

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


def _is_search_path(name: str, value: str) -> bool:
    return name.endswith("PATH") and os.pathsep in value and "://" not in value
