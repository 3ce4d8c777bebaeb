"""Decides which of the files that earlier runs brought back are uploaded.

A program does not get its own earlier files, because it might resume from them, unless the user continues it: with
``--continue``, or by naming one of them. It gets those of other programs, as in a shell, even if git ignores them. A
file that the user has changed, or a lock file of packages, is never withheld. This default can give a wrong model,
so a user who has made no choice gets a warning.

A source passes its uploaded files on to its followers, so all components of a job lack the same followed files.
"""

from __future__ import annotations

import os
import posixpath
import re
import shlex
import stat
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from itertools import chain, islice, takewhile, zip_longest

from coordination.job_warnings import first_of
from coordination.jobs.values.environment_files import LOCKS
from coordination.jobs.values.output_paths import contains
from p2p.cli.ledger import FOLDER, Brought, ProjectLedger
from p2p.cli.run.local_project import LocalProject
from p2p.cli.run.run_folders import folder_of
from p2p.system.errors import Usage
from p2p.transfer.fetching.landing import STAGING
from p2p.transfer.fetching.selection import PathSelection
from p2p.transfer.holes import data_bytes_at
from p2p.transfer.project_manifest import ProjectManifest
from p2p.transfer.sending.choose import OWN, Chosen, folders_above
from p2p.transfer.sending.omitted import MAX_LISTED, Omitted

VARIABLE = "P2P_CONTINUE"
WARNING = "warning: "
MOST_FOLDERS = 64
_SCRIPT = re.compile(r"[^-=][^=]*\.(?:py|sh|bash|R|r|jl|js|lua|pl|rb|ipynb)")
_LAUNCHER = re.compile(r"torch\.distributed\.(?:run|launch)|accelerate\.commands\.\w+|deepspeed[\w.]*|cProfile|pdb")
_PLAIN = re.compile(r"[\w./-]*[A-Za-z][\w-]*")
_ARGUMENT = re.compile(r"-.*|[\d.e-]+|.*[={].*|.*\.(?:ya?ml|json|toml)")
_SEPARATORS = re.compile(r"""[\s;&|<>()'"]+""")


@dataclass
class FollowedFolders:
    """The followed `folders` of a job, relative to where its first component starts. That component follows those that
    are `received`. Revising its upload fills `withheld`, with paths from the top of the project."""

    folders: Collection[str] = ()
    received: Collection[str] = ()
    withheld: set[str] = field(default_factory=set)


def choice(given: bool | None) -> bool | None:
    """Whether to continue: as `given` by the flags or p2p.yaml, or else by the variable. Raises Usage."""
    text = os.environ.get(VARIABLE, "").strip().lower()
    if given is not None or not text:
        return given
    if text in ("1", "true", "yes", "on"):
        return True
    if text in ("0", "false", "no", "off"):
        return False
    raise Usage(f"{VARIABLE}: {text[:40]!r} is neither true nor false")


def is_same_program(command: Sequence[str], other: Sequence[str]) -> bool:
    """A command that leaves the program to its image may run the same as any other."""
    programs = {_program_of(command), _program_of(other)}
    return len(programs) == 1 or "" in programs


def _program_of(command: Sequence[str]) -> str:
    """What stays the same when a program is run with other arguments: its script, its module, or else its name with
    any subcommands. Empty if the command has only arguments."""
    words = _words(command)
    for before, word in zip(["", *words], words, strict=False):
        if (before == "-m" and not _LAUNCHER.fullmatch(word)) or _SCRIPT.fullmatch(word):
            return posixpath.normpath(word).removesuffix(".py").replace("/", ".")
    if not words or _ARGUMENT.fullmatch(words[0]):
        return ""
    if "-c" in command[:2]:
        return shlex.join(command)
    return " ".join([*words[:1], *takewhile(lambda word: word[0] != "-" and _PLAIN.fullmatch(word), words[1:])])


def _words(command: Sequence[str]) -> list[str]:
    """Also those inside a line of shell."""
    return [word for argument in command for word in _SEPARATORS.split(argument) if word]


def _named(command: Sequence[str], place: str) -> dict[str, set[str]]:
    """The arguments and the values of options, as paths from the top of the project. Each has the long options or the
    keys that it was given for, and "" for any other use."""
    found: dict[str, set[str]] = {}
    for words in (command, _words(command)):
        for before, word in zip(["", *words], words, strict=False):
            key, _, value = word.replace("\\=", "=").partition("=")  # Hydra escapes the signs in epoch=1-step=8.ckpt
            uses = [(before if before.startswith("--") and "=" not in before else "", word), (key, value.strip("'\""))]
            for option, path in [*uses, (key, value.partition("=")[2])]:
                if path and not _SEPARATORS.search(option):
                    found.setdefault(posixpath.normpath(posixpath.join(place, path)), set()).add(option)
    found.pop(posixpath.normpath(place), None)
    return found


def _is_new_use(now: set[str], earlier: set[str]) -> bool:
    """A path that two commands give for the same option is where the program writes. A short option or a position may
    be another spelling of any option."""
    return now > earlier or bool(now - earlier and "" not in now | earlier)


def revise(
    chosen: Chosen,
    ledger: ProjectLedger,
    command: Sequence[str],
    place: str,
    *,
    continues: bool | None,
    is_fresh: bool = False,
    verbose: bool = False,
    followed: FollowedFolders | None = None,
    is_first: bool = True,
) -> Iterator[str]:
    """Changes the upload for a job that starts at `place`, and yields the lines for the user. With `is_fresh`, naming
    one of the program's own files does not bring the others. `is_first` is false for a job's further components."""
    followed = followed or FollowedFolders()
    lacking = set[str]() if is_first or continues else followed.withheld
    has_chosen = continues is not None
    continues = bool(continues)
    named, wanted = _named(command, place), not_excluded(ledger)

    @cache
    def compared(earlier: str) -> tuple[bool, set[str]]:
        """Whether that is the same program, and the paths that the new command asks for."""
        words = shlex.split(earlier)
        before = _named(words, place)
        asks = {path for path, options in named.items() if _is_new_use(options, before.get(path, set()))}
        return is_same_program(words, command), asks

    present, asked = _present(ledger), set[str]()
    unwanted = [path for path in present if path in lacking]
    present = {path: brought for path, brought in present.items() if path not in lacking}
    for path, brought in present.items():
        is_same, asks = (False, named.keys()) if brought.is_apart else compared(brought.command)
        if names := asks & {path, *folders_above([path])}:
            asked.add(path)
            is_result = max(map(len, names)) > len(brought.folder)  # not just a folder of the user's
            continues |= is_same and is_result and not is_fresh
    asked_runs = {folder_of(path, of_member=True) for path in asked if present[path].is_apart}
    sent, own, apart = list[str](), list[str](), unwanted
    for path, brought in present.items():
        if not brought.is_apart and _is_lock(path):
            continue
        if path in asked:
            sent.append(path)
        elif not wanted.has(os.fsencode(path)) or (
            brought.is_apart and folder_of(path, of_member=True) not in asked_runs
        ):
            apart.append(path)
        elif not continues and brought.job in ledger.with_components and _is_in(path, place, followed.received):
            own.append(path)  # another component wrote it, whatever the first one's program is now
        else:
            (own if compared(brought.command)[0] and not (continues or brought.is_apart) else sent).append(path)
    ignored = [path for path in own if os.fsencode(path) not in chosen.sizes]  # these stay here even if edited
    own, apart = (list(filter(ledger.is_unchanged, paths)) for paths in (own, apart))
    _remove(chosen, ledger, [*own, *apart], place)
    _add(chosen, ledger, sent)
    _forget_omissions(chosen, ledger, [*sent, *own, *apart])
    own = list({*own, *ignored})
    if is_first:
        followed.withheld.update(path for path in own if _is_in(path, place, followed.folders))
    if own and not has_chosen:
        yield (
            f"{WARNING}unlike in a shell, the program runs without {_files(ledger, own, verbose=verbose)}. "
            "Choose --continue to give it those, or --no-continue to start afresh "
            f"(for all runs: `continue: true` in p2p.yaml, or {VARIABLE}=true)"
        )
    elif own:
        yield f"starting afresh, without {_files(ledger, own, verbose=verbose)} (--continue uploads them)"
    if sent:
        yield f"uploading {_files(ledger, sent, verbose=verbose)} (to leave them out, list them in {OWN})"


def about_grid(chosen: Chosen, ledger: ProjectLedger, command: Sequence[str]) -> str | None:
    """The output of a grid is not printed, so nothing else shows that all its runs resume from one checkpoint."""
    is_own = cache(lambda earlier: is_same_program(shlex.split(earlier), command))
    sent = [path for path in ledger.files if os.fsencode(path) in chosen.sizes and not _is_lock(path)]
    own = [path for path in sent if is_own(ledger.files[path].command)]
    if not own:
        return None
    return f"each run starts with {_files(ledger, own, verbose=False)} (--no-continue, if they must not resume)"


def manifest(chosen: Chosen, ledger: ProjectLedger) -> ProjectManifest:
    """The manifest of the revised upload, without its times. The files of an earlier run may name its folder."""
    known = ledger.files | ledger.changed
    sent = sorted((path for path in known if os.fsencode(path) in chosen.sizes), key=lambda path: -known[path].mtime_ns)
    jobs = dict.fromkeys(known[path].job for path in sent)
    by_use = zip_longest(*(ledger.attempt_folders.get(job, ()) for job in jobs))
    paths = dict.fromkeys(os.fsencode(path) for some in by_use for path in some if path)
    return ProjectManifest({}, list(paths)[:MOST_FOLDERS], brought=[*map(os.fsencode, sent)])


def withheld(ledger: ProjectLedger, command: Sequence[str], uploaded: Collection[str], job: str) -> list[str]:
    """The files of other runs of this program that are in the project, and that the job was not given."""
    is_own = cache(lambda earlier: is_same_program(shlex.split(earlier), command))
    return [
        path + "/" if brought.size == FOLDER else path
        for path, brought in _present(ledger).items()
        if path not in uploaded and not brought.is_apart and brought.job != job and is_own(brought.command)
    ]


def _present(ledger: ProjectLedger) -> dict[str, Brought]:
    """A folder counts only while it is empty, and nothing counts that the user has moved behind a link."""
    is_folder = cache(LocalProject(ledger.top).is_folder)

    def is_present(path: str) -> bool:
        with suppress(OSError):
            if "/" not in path or is_folder(path.rpartition("/")[0]):
                return not stat.S_ISDIR(os.lstat(f"{ledger.top}/{path}").st_mode) or ledger.is_unchanged(path)
        return False

    return {path: brought for path, brought in ledger.files.items() if is_present(path)}


def _is_in(path: str, place: str, folders: Collection[str]) -> bool:
    return any(contains(posixpath.normpath(posixpath.join(place, folder)), path) for folder in folders)


def _is_lock(path: str) -> bool:
    return posixpath.basename(path) in LOCKS.values()


def _files(ledger: ProjectLedger, paths: list[str], *, verbose: bool) -> str:
    jobs = sorted({ledger.files[path].job for path in paths}, key=lambda job: (len(job), job))
    named = ", ".join(sorted(paths)) if verbose else first_of(sorted(paths))
    return f"the files of job{'s' * (len(jobs) > 1)} {first_of(jobs)}: {named}"


def not_excluded(ledger: ProjectLedger) -> PathSelection:
    with suppress(OSError, ValueError):
        return PathSelection(exclude=(ledger.top / OWN).read_text(encoding="utf-8").splitlines())
    return PathSelection()


def _created_folders(ledger: ProjectLedger, paths: Sequence[str]) -> set[str]:
    return {above for path in paths for above in folders_above([path]) if len(above) > len(ledger.files[path].folder)}


def _remove(chosen: Chosen, ledger: ProjectLedger, paths: list[str], place: str) -> None:
    """The folders that a job created go too, because a program may take an empty one for a checkpoint. The job still
    needs the `place` where it starts."""
    staging = os.fsencode(STAGING)
    unfinished = [os.fsdecode(path) for path in chosen.sizes if staging in path and staging in path.split(b"/")]
    for path in (*paths, *unfinished):
        is_file = path not in ledger.files or ledger.files[path].size != FOLDER
        chosen.files -= chosen.sizes.pop(os.fsencode(path), None) is not None and is_file
    for path in _created_folders(ledger, paths):
        chosen.sizes.pop(os.fsencode(path), None)
    chosen.links = [path for path in chosen.links if os.fsencode(path) in chosen.sizes]
    kept = ({ledger.files[path].folder for path in paths} | ({place} & {*paths, *folders_above(paths)})) - {""}
    emptied = kept - folders_above([*map(os.fsdecode, chosen.sizes), *kept]) if kept else ()
    chosen.sizes.update(dict.fromkeys(map(os.fsencode, emptied), 0))


def _add(chosen: Chosen, ledger: ProjectLedger, paths: list[str]) -> None:
    for path in paths:
        status = (ledger.top / path).lstat()
        is_file = stat.S_ISREG(status.st_mode)
        chosen.files += is_file and os.fsencode(path) not in chosen.sizes
        chosen.sizes[os.fsencode(path)] = data_bytes_at(ledger.top / path, status) if is_file else 0
    for folder in folders_above(paths):  # no longer empty
        chosen.sizes.pop(os.fsencode(folder), None)


def _forget_omissions(chosen: Chosen, ledger: ProjectLedger, paths: list[str]) -> None:
    """The upload would otherwise report these files as ignored. It still reports the user's own files among them."""
    if not paths:
        return
    local, files = LocalProject(ledger.top), {*paths, *map(os.fsdecode, chosen.sizes)}
    folders = files | folders_above(files)

    def rest_of(omitted: Omitted) -> list[Omitted]:
        if not all(path in files or path.removesuffix("/") in folders for path in omitted.paths):
            return [omitted]
        inside = (local.others_in(path[:-1], files, folders) for path in omitted.paths if path.endswith("/"))
        others = list(islice(chain.from_iterable(inside), MAX_LISTED + 1))
        return [omitted] if len(others) > MAX_LISTED else [Omitted(path, omitted.rule, [path], 1) for path in others]

    chosen.omitted[:] = [rest for omitted in chosen.omitted for rest in rest_of(omitted)]
