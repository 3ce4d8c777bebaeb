"""Gives a job the variables and the ignored files that its program would read in the user's shell, or asks about them.
`p2p.cli.run.shell` has the parts."""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from coordination.jobs.values.output_paths import contains
from p2p.cli.run import defaults, shared_rows
from p2p.cli.run.opening import Opening
from p2p.cli.run.shell import ignored, mentions, question, scanning, variables
from p2p.cli.run.shell.mentions import REPOSITORY, Mentions
from p2p.cli.run.shell.question import Item
from p2p.cli.submit.working_folder import WorkingFolder
from p2p.jobfile import job_start
from p2p.jobfile.job_settings import Body
from p2p.merge.ledger import ProjectLedger
from p2p.system import portable
from p2p.system.errors import Usage
from p2p.transfer.sending.choose import OWN
from p2p.transfer.sending.omitted import as_line

IN_COMMAND = ("grid", "params", "resume_with")  # the fields whose values become arguments of the program
MOST_NAMED = 10  # unless the opening is verbose
_ASSIGNMENT = re.compile(r"[A-Za-z_]\w*=", re.ASCII)
_OF_REPOSITORY = Item(".git (the history, without remotes and hooks)", [f"!/{REPOSITORY}"], [f"/{REPOSITORY}"])


class ProjectRun(NamedTuple):
    """A `command` that starts at `place` in the project. `inputs` are the places of its inputs, from the `top`."""

    top: Path
    place: str
    command: Sequence[str]
    inputs: Collection[str] = ()
    is_on_a_node: Callable[[Path], bool] = lambda folder: False


def settled_folder(
    opening: Opening, run: ProjectRun, fields: Body, choose: Callable[[], WorkingFolder]
) -> WorkingFolder:
    """Calls `choose` for the files to upload, and again after an answer. Adds the shell's variables to `fields`. Raises
    Usage if an answer is needed and there is no terminal."""
    results = {*ProjectLedger(run.top).files, *shared_rows.collected(run.top)}
    asked: list[Item] = []
    while True:
        with job_start.working_dir_in_errors():
            working = choose()
        items, found = _undecided(run, fields, working, results)
        if not items:
            _pass_on(opening, fields, found)
            return working
        if items == asked:
            raise Usage(f"another line of {OWN} overrides the answer about {items[0].text}", "edit that file")
        question.ask(run.top, asked := items)


def settle_variables(opening: Opening, top: Path, command: Sequence[str], fields: Body) -> None:
    """For a job without an upload, of whose code only the files that the `command` names are known. Raises Usage."""
    mentioned, _ = _of_command(command, top)
    if undecided := _variables(top, fields, mentioned).undecided:
        question.ask(top, list(map(question.about_variable, undecided)))
    _pass_on(opening, fields, _variables(top, fields, mentioned))


def _undecided(
    run: ProjectRun, fields: Body, working: WorkingFolder, results: Collection[str]
) -> tuple[list[Item], variables.ShellVariables]:
    """If there is nothing to ask, the upload also gets the ignored folders into which the program may write."""
    top, chosen = run.top, working.chosen
    options = _texts_in([fields.get(name) for name in IN_COMMAND])
    mentioned, scripts = _of_command([*run.command, *options], top / run.place)
    near = [posixpath.join(run.place, "."), *(_inside(top, str(file)) or "" for file in scripts)]
    mentioned.add(scanning.of_project(top, chosen, near, results, mentioned.paths))
    found = _variables(top, fields, mentioned)
    values = [*_given_values(fields), *(os.environ[name] for name in (*found.passed, *found.undecided))]
    typed = mentions.in_command([*run.command, *options, *values]).paths
    reached = _reached_on_node(run, fields, typed)
    outputs = _declared_outputs(run, fields)
    unsent = ignored.IgnoredPaths(top, chosen, results, [*run.inputs, *outputs, *reached])
    paths = _relative(top, mentioned.paths - typed) | {_inside(top, path) or "" for path in typed}
    files = unsent.named_by(paths)
    if settings := [path for item in files for path in item.files][: scanning.MAX_NAMED_FILES]:
        for path in settings:  # they may name more, which the same question must cover
            mentioned.add(scanning.of_file(top / path))
        files, found = unsent.named_by(paths | _relative(top, mentioned.paths)), _variables(top, fields, mentioned)
    needs_repository = REPOSITORY in mentioned.paths and "." not in reached and os.path.lexists(top / ".git")
    if needs_repository and question.rules_of(top).sends_repository() is None:
        files.append(_OF_REPOSITORY)
    if not (items := [*files, *map(question.about_variable, found.undecided)]):
        unsent.add_folders(paths, outputs)
    return items, found


def _of_command(command: Sequence[str], start: Path) -> tuple[Mentions, list[Path]]:
    """Also of the files that it names, which are returned too."""
    mentioned = mentions.in_command(command)
    files = scanning.files_among(mentioned.paths, start)
    for file in files:
        mentioned.add(scanning.of_file(file))
    return mentioned, files


def _variables(top: Path, fields: Body, mentioned: Mentions) -> variables.ShellVariables:
    given = {*fields["env"], *fields.get("secrets", ())}
    return variables.classify(os.environ, mentioned.variables, given, question.rules_of(top).variables)


def _given_values(fields: Body) -> list[str]:
    """A search path such as ``PYTHONPATH=$PWD`` needs only the uploaded code."""
    return [value for name, value in fields["env"].items() if name not in ("PATH", "PYTHONPATH", "LD_LIBRARY_PATH")]


def _texts_in(value: Any) -> list[str]:
    if isinstance(value, dict | list):
        return [text for item in (value.values() if isinstance(value, dict) else value) for text in _texts_in(item)]
    return [value] if isinstance(value, str) else []


def _pass_on(opening: Opening, fields: Body, found: variables.ShellVariables) -> None:
    values = {name: os.environ[name] for name in found.passed}
    fields["env"] = fields["env"] | values
    if shown := [f"{name}={value}" if variables.is_plain(name, value) else name for name, value in values.items()]:
        opening.notice(f"from your shell: {', '.join(shown)}")
    if names := found.credentials:
        fix = f"`p2pctl jobs secrets set {names[0]}` and --secret {names[0]}"
        opening.problem(f"credentials stay in your shell: {_listed(opening, names)} (to pass one: {fix})")


def _inside(top: Path, path: str) -> str | None:
    """An absolute path from the `top`, or None if it is elsewhere. A relative path stays as it is."""
    if not Path(path).anchor:
        return portable.with_slashes(path)
    with suppress(OSError, ValueError):
        for spelling in (Path(os.path.normpath(path)), Path(os.path.realpath(path))):
            if spelling.is_relative_to(top):
                return spelling.relative_to(top).as_posix()
    return None


def _relative(top: Path, paths: Iterable[str]) -> set[str]:
    """An absolute path in the code leads to the node's own disk. ``"/data"`` may be the end of a relative one."""
    return {path for path in paths if not path.startswith((f"{top.as_posix()}/", "~")) and not _exists_outside(path)}


def _exists_outside(path: str) -> bool:
    return path.startswith("/") and path.count("/") > 1 and os.path.lexists(path.partition("*")[0])


def _reached_on_node(run: ProjectRun, fields: Body, typed: Iterable[str]) -> list[str]:
    """What the job gets through an absolute path, because a node has the project's own folder. See `local_paths`."""
    absolute = (path.partition("*")[0] for path in typed if path.startswith("/"))
    paths = [inside for path in absolute if (inside := _inside(run.top, path))]
    if not paths or "image" in fields or not run.is_on_a_node(run.top):
        return []
    return ["." if contains(path, run.place or ".") else path for path in paths]


def _declared_outputs(run: ProjectRun, fields: Body) -> list[str]:
    """Without those that stand for the whole folder in which the job starts."""
    given = (posixpath.join(run.place, path) for path in fields.get("outputs", ()) if path != defaults.OFF)
    paths = (posixpath.normpath(_inside(run.top, path) or ".") for path in given)
    return [path for path in paths if not contains(path, run.place or ".") and not path.startswith("..")]


def split_assignments(words: Sequence[str]) -> tuple[list[str], list[str]]:
    """The ``NAME=VALUE`` words at the start of a command, and the command. Raises Usage if only they are given."""
    start = next((at for at, word in enumerate(words) if not _ASSIGNMENT.match(word)), len(words))
    if words and start == len(words):
        name = words[-1].partition("=")[0]
        hint = f"write it without quotes: -- {name}=VALUE python train.py; for a line of shell: -- sh -c '…'"
        raise Usage(f"there is no command to run after the variable {name}", hint)
    return list(words[:start]), list(words[start:])


def about_entry_point(command: Sequence[str]) -> str | None:
    """For a command that still starts with a variable, because an image's entry point may take such an argument."""
    if not (command and _ASSIGNMENT.match(command[0]) and (name := command[0].partition("=")[0]).isupper()):
        return None
    return f"the image gets {name}=… as an argument; to set a variable, write --env {name}=VALUE before --"


def name_ignored_files(opening: Opening, working: WorkingFolder, named: Collection[str]) -> None:
    """Those that the code does not seem to use. Leaves out the paths that another line has `named`."""
    others = working.not_sent.others(with_leftovers=opening.verbose)
    if found := [pattern for pattern in others if pattern.rstrip("/") not in named]:
        patterns = opening.new_first("ignored", found)
        fix = f"to send one, add {as_line(patterns[0])} to {OWN}"
        opening.problem(f"ignored, so not uploaded: {_listed(opening, patterns)} ({fix})", f"ignored {found}")


def _listed(opening: Opening, names: Sequence[str]) -> str:
    if opening.verbose or len(names) <= MOST_NAMED:
        return ", ".join(names)
    return f"{', '.join(names[:MOST_NAMED])}, and {len(names) - MOST_NAMED:,} more that -v lists"
