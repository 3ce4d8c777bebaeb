"""What must hold for a project after ``p2pctl run``. Each function yields a line for each violation.

A *state* is the result of `operations.survey`.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path

from tests.cluster.shell.generator import SET_TIMES
from tests.cluster.shell.operations import FILE, FOLDER, RUNS, Entry, is_program_data, survey

State = Mapping[str, Entry]


def is_apart(path: str) -> bool:
    return RUNS in path.split("/")


def version(state: State, path: str) -> tuple[str, ...] | None:
    """The kind, the mode and the content."""
    return state[path][:3] if path in state else None


def differing(first: State, second: State) -> list[str]:
    return [path for path in sorted({*first, *second}) if version(first, path) != version(second, path)]


def changed(before: State, after: State) -> list[str]:
    """Includes the files of which only the time differs."""
    files = (path for path in after.keys() & before.keys() if after[path].kind == FILE)
    return sorted({*differing(before, after), *(path for path in files if after[path] != before[path])})


def is_below(path: str, folder: str) -> bool:
    return path.startswith(f"{folder}/")


class Times:
    """Describes a project's modification times in terms that do not depend on when its commands ran."""

    def __init__(self) -> None:
        self._known: dict[int, str] = {}

    def of_files(self, state: State, step: str) -> dict[str, str]:
        """A time that a program has set is exact. Any other has the step in which it first appeared, and its rank in
        that step. A file that nothing touched therefore keeps its description only if it keeps its exact time."""
        times = {path: entry.mtime_ns for path, entry in state.items() if entry.kind == FILE}
        self._known |= {time: f"{time} ns" for time in times.values() if any(time in span for span in SET_TIMES)}
        new = sorted(set(times.values()) - self._known.keys())
        self._known |= {time: f"time {rank} of {step}" for rank, time in enumerate(new, 1)}
        return {path: self._known[time] for path, time in times.items()}


def unequal(what: str, shell: Mapping[str, object], run: Mapping[str, object]) -> Iterator[str]:
    for key in sorted({*shell, *run}):
        if shell.get(key) != run.get(key):
            yield f"{what} {key!a}: {shell.get(key)!a} in the shell, {run.get(key)!a} with run"


def same_versions(shell: State, run: State) -> Iterator[str]:
    return unequal("the path", *({path: version(state, path) for path in state} for state in (shell, run)))


def same_order_of_folders(shell: State, run: State) -> Iterator[str]:
    """Programs choose among the folders of one parent by time."""

    def order(state: State) -> dict[str, list[str]]:
        found: dict[str, list[str]] = {}
        for path in sorted(state, key=lambda path: state[path].mtime_ns):
            if state[path].kind == FOLDER and is_program_data(path):
                found.setdefault(posixpath.dirname(path) or ".", []).append(posixpath.basename(path))
        return found

    return unequal("by time, the folders in", order(shell), order(run))


class Messages:
    """What ``run -v`` has printed for a job that starts at `start`."""

    def __init__(self, text: str, start: str = ".") -> None:
        self._text, self._start = re.sub("the largest: .*", "", text), start
        self.is_empty = not text

    def names(self, path: str) -> bool:
        """Whether it has the path, a path below it, or a folder above it with a final slash."""
        parts = path.split("/")
        above = ("/".join(parts[:depth]) for depth in range(1, len(parts)))
        return self._has(path, r"(?![\w.-]*\w)") or any(
            self._has(folder, r"/(?=['\"]?([,;:)]?\s|$))") for folder in above
        )

    def _has(self, path: str, end: str) -> bool:
        """A character that is not plain may be escaped or quoted."""
        for form in (path, posixpath.relpath(f"/{path}", f"/{self._start}")):
            pattern = "".join(re.escape(c) if c.isprintable() and c not in "'\"\\" else r"(?s:.{1,12}?)" for c in form)
            if re.search(rf"(?<![\w./-])(\./)?{pattern}{end}", self._text):
                return True
        return False


def withheld_is_named(project: State, shown: State, messages: Messages) -> Iterator[str]:
    """A folder counts as named if anything in it is."""
    withheld = [path for path in project if path not in shown and not is_apart(path)]
    for path in withheld:
        if not messages.names(path) and not any(is_below(inner, path) for inner in project):
            yield f"{path!a} was withheld from the job, and is not named"


def nothing_is_lost(here: State, after: State, output: str) -> Iterator[str]:
    """Every version is still in the project, or where the `output` says."""
    folders = map(Path, re.findall(r"^p2pctl: moved .* to (/.*/), ", output, re.MULTILINE))
    kept = {_content(entry) for state in (after, *map(survey, folders)) for entry in state.values()}
    for path, entry in here.items():
        if entry.kind != FOLDER and _content(entry) not in kept:
            yield f"{path!a} had {entry.content!a}, which is now lost"


def untouched_is_replaced(
    shown: State, left: State, after: State, untouched: Collection[str], error: Messages
) -> Iterator[str]:
    """`untouched` are the files and links that have not changed since the submission, ignored or not. One that the
    job did not get may stay, if the `error` names it."""
    for path in untouched:
        is_written = path in left and left[path].kind != FOLDER and path in differing(shown, left)
        is_written = is_written and (path in shown or not error.names(path))
        if is_written and (path not in after or _content(after[path]) != _content(left[path])):
            yield f"{path!a} was untouched, and has {version(after, path)!a} instead of {left[path].content!a}"


def users_files_stay(shown: State, here: State, after: State, results: Collection[str]) -> Iterator[str]:
    """A file that the job did not get stays, unless it is among the `results` of jobs."""
    for path in here.keys() - shown.keys() - set(results):
        is_users = here[path].kind != FOLDER and not is_apart(path)
        if is_users and (path not in after or _content(after[path]) != _content(here[path])):
            yield f"{path!a} was not given, and went from {version(here, path)!a} to {version(after, path)!a}"


def edits_stay(shown: State, here: State, after: State, edited: Collection[str]) -> Iterator[str]:
    """`edited` are the files into which the user has written since the submission."""
    for path in here.keys() & edited:
        was_shown = path in shown and _content(shown[path]) == _content(here[path])
        if not was_shown and (path not in after or _content(after[path]) != _content(here[path])):
            yield f"{path!a} was edited to {here[path].content!a}, and is now {version(after, path)!a}"


def snapshot_came_back(here: State, shell: State, after: State, messages: Messages) -> Iterator[str]:
    """Each new content is in its place, or else it is named."""
    for path in differing(here, shell):
        is_written = path in shell and shell[path].kind != FOLDER
        if is_written and version(shell, path) != version(after, path) and not messages.names(path):
            yield f"{path!a} is {version(shell, path)!a} in the shell, {version(after, path)!a} here, and not named"


def without_modes(state: State) -> State:
    return {path: entry._replace(mode="") for path, entry in state.items()}


def no_mode_comes_back(submitted: State, here: State, after: State) -> Iterator[str]:
    """For a node that stores none. A path with new content may have the mode of a new one, of a renamed one, or the
    one with which it was submitted."""
    for path, entry in after.items():
        allowed = {here[path].mode} if path in here else set()
        if path not in here or _content(here[path]) != _content(entry):
            allowed.add({FILE: "644", FOLDER: "755"}.get(entry.kind, ""))
            allowed.update(old.mode for old in here.values() if old.kind == entry.kind)
            allowed.update(old.mode for old in submitted.values() if old.kind == entry.kind)
        if entry.mode not in allowed:
            yield f"{path!a} got the mode {entry.mode} from the node's volume"


def changes_are_named(here: State, after: State, messages: Messages) -> Iterator[str]:
    """A folder need not be named if it comes or goes with its files, or if a file replaces a folder above it."""
    paths = differing(here, after)
    files = [path for path in paths if path in after and after[path].kind != FOLDER]
    for path in paths:
        is_replaced = path in here and here[path].kind == FOLDER and any(is_below(path, file) for file in files)
        if not (is_apart(path) or messages.names(path) or is_replaced or any(is_below(inner, path) for inner in paths)):
            yield f"{path!a} changed from {version(here, path)!a} to {version(after, path)!a}, and is not named"


def is_merged(
    shown: State, left: State, here: State, after: State, messages: Messages, earlier: Collection[str]
) -> Iterator[str]:
    """`left` is what the program makes of `shown` in a shell. The project was `here` when the files came back.

    The job's change to a path must arrive, unless others have changed it too. Then the
    difference must be named, and the job's content must be somewhere in the project. The `earlier` results
    may go if the job did not get them.
    """
    by_job, by_others = changed(shown, left), changed(shown, here)
    kept = set(map(_content, after.values()))
    not_replaced = [path for path in by_job if path in left and left[path].kind != FOLDER and _is_folder(path, after)]
    arrived = []
    for path in sorted({*left, *here, *after}):
        if is_apart(path):
            continue
        if any(is_below(path, folder) for folder in not_replaced) and after.get(path) == here.get(path):
            continue  # the folder is kept whole, and is judged itself
        if path in earlier and not any(path in state for state in (shown, left, after)):
            continue
        if not _affected(path, by_job, shown, left):
            if path in changed(here, after) and not _is_needed(path, after):
                yield f"{path!a} was not touched by the job, but went from {here.get(path)!a} to {after.get(path)!a}"
        elif path in by_job and not _affected(path, by_others, shown, here):
            arrived.append(path)
            if version(left, path) != version(after, path) and not _is_needed(path, after):
                yield f"{path!a} is {version(left, path)!a} in the shell, and {version(after, path)!a} with run"
        elif version(shown, path) != version(left, path) != version(after, path):
            is_new = path in left and (path not in shown or _content(shown[path]) != _content(left[path]))
            if path in left and not is_new and (path not in here or here[path][:2] != shown[path][:2]):
                continue  # the job set its mode, and a later deletion or change of mode wins in a shell too
            if not messages.names(path) and (path in not_replaced or not _is_folder_with_contents(path, left, after)):
                yield f"{path!a} is {version(left, path)!a} in the shell, {version(after, path)!a} here, and not named"
            if is_new and left[path].kind != FOLDER and _content(left[path]) not in kept:
                yield f"{path!a} got {left[path].content!a} from the job, which did not come back"
    yield from unequal("the time of", *(_times_since(shown, state, arrived) for state in (left, after)))


def _content(entry: Entry) -> tuple[str, str]:
    return entry.kind, entry.content


def _affected(path: str, changes: Collection[str], before: State, after: State) -> bool:
    """Whether the path changed, or anything below it, or a folder above it was replaced or removed."""

    def stays_folder(folder: str) -> bool:
        return (
            folder in after and after[folder].kind == FOLDER and (folder not in before or before[folder].kind == FOLDER)
        )

    return any(
        other == path or is_below(other, path) or (is_below(path, other) and not stays_folder(other))
        for other in changes
    )


def _is_folder(path: str, state: State) -> bool:
    return path in state and state[path].kind == FOLDER


def _is_needed(path: str, after: State) -> bool:
    """Whether this is a folder that holds a run's own folder."""
    return any(is_below(inner, path) and is_apart(inner) for inner in after)


def _is_folder_with_contents(path: str, left: State, after: State) -> bool:
    return any(is_below(inner, path) for inner in (*left, *after))


def _times_since(shown: State, state: State, paths: Collection[str]) -> dict[str, str]:
    (times := Times()).of_files(shown, "the upload")
    return times.of_files({path: state[path] for path in paths if path in state}, "the job")
