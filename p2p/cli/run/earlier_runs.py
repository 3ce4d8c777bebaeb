"""Decides which of the files that earlier runs brought back are uploaded.

A program does not get its own earlier files, because it might resume from them, unless the user continues it: with
``--continue``, or by naming one of them. It gets those of other programs, as in a shell, even if git ignores them. A
file that the user has changed, or a lock file of packages, is never withheld.
"""

from __future__ import annotations

import os
import posixpath
import re
import shlex
import stat
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from functools import cache
from itertools import takewhile, zip_longest

from coordination.job_warnings import first_of
from coordination.jobs.values.environment_files import LOCKS
from p2p.cli.run.ledger import FOLDER, Ledger
from p2p.transfer.fetching.landing import STAGING
from p2p.transfer.fetching.selection import Selection
from p2p.transfer.project_manifest import ProjectManifest
from p2p.transfer.sending.choose import OWN, Chosen, folders_above

MOST_FOLDERS = 64
_SCRIPT = re.compile(r"[^-=][^=]*\.(?:py|sh|bash|R|r|jl|js|lua|pl|rb|ipynb)")
_LAUNCHER = re.compile(r"torch\.distributed\.(?:run|launch)|accelerate\.commands\.\w+|deepspeed[\w.]*|cProfile|pdb")
_RUN_FOLDER, _MEMBER_FOLDER = re.compile(r"(?:.*?/)?p2p-runs/[^/]+/"), re.compile(r"(?:.*?/)?p2p-runs/[^/]+/(?:\d+/)?")
_PLAIN = re.compile(r"[\w./-]*[A-Za-z][\w-]*")
_ARGUMENT = re.compile(r"-.*|[\d.e-]+|.*[={].*|.*\.(?:ya?ml|json|toml)")
_SEPARATORS = re.compile(r"""[\s;&|<>()'"]+""")


def is_same_program(one: Sequence[str], other: Sequence[str]) -> bool:
    """A command that leaves the program to its image may run the same as any other."""
    programs = {_program_of(one), _program_of(other)}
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
            key, _, value = word.rpartition("=")
            option = key or (before if before.startswith("--") and "=" not in before else "")
            if value and not _SEPARATORS.search(option):
                found.setdefault(posixpath.normpath(posixpath.join(place, value)), set()).add(option)
    found.pop(posixpath.normpath(place), None)
    return found


def _is_new_use(now: set[str], earlier: set[str]) -> bool:
    """A path that two commands give for the same option is where the program writes. A short option or a position may
    be another spelling of any option."""
    return now > earlier or bool(now - earlier and "" not in now | earlier)


def revise(chosen: Chosen, ledger: Ledger, command: Sequence[str], place: str, *, continues: bool) -> Iterator[str]:
    """Changes the upload for a job that starts at `place`, and yields the lines for the user."""
    named, wanted = _named(command, place), _not_excluded(ledger)

    @cache
    def compared(earlier: str) -> tuple[bool, set[str]]:
        """Whether that is the same program, and the paths that the new command asks for."""
        words = shlex.split(earlier)
        before = _named(words, place)
        asks = {path for path, options in named.items() if _is_new_use(options, before.get(path, set()))}
        return is_same_program(words, command), asks

    present = {path: brought for path, brought in ledger.files.items() if _is_present(ledger, path)}
    asked = set[str]()
    for path, brought in present.items():
        is_same, asks = (False, named.keys()) if brought.is_apart else compared(brought.command)
        if names := asks & {path, *folders_above([path])}:
            asked.add(path)
            continues |= is_same and max(map(len, names)) > len(brought.folder)  # not just a folder of the user's
    asked_runs = {_run_folder(ledger, path) for path in asked if present[path].is_apart}
    sent, own, apart = list[str](), list[str](), list[str]()
    for path, brought in present.items():
        if not brought.is_apart and _is_lock(path):
            continue
        if path in asked:
            sent.append(path)
        elif not wanted.has(os.fsencode(path)) or (brought.is_apart and _run_folder(ledger, path) not in asked_runs):
            apart.append(path)
        else:
            (own if compared(brought.command)[0] and not (continues or brought.is_apart) else sent).append(path)
    own, apart = (list(filter(ledger.is_unchanged, paths)) for paths in (own, apart))
    _remove(chosen, ledger, [*own, *apart])
    _add(chosen, ledger, sent)
    _forget_omissions(chosen, ledger, [*sent, *own, *apart])
    if continues and (edited := [path for path in present if ledger.is_protected(path)]):
        with ledger.updated():
            ledger.continued |= {path: (ledger.top / path).lstat().st_mtime_ns for path in edited}
    if own:
        yield f"starting afresh, without {_files(ledger, own)} (--continue uploads them)"
    if sent:
        yield f"uploading {_files(ledger, sent)} (to leave them out, list them in {OWN})"


def manifest(chosen: Chosen, ledger: Ledger) -> ProjectManifest:
    """The manifest of the revised upload, without its times. The files of an earlier run may name its folder."""
    brought = (one for path, one in (ledger.files | ledger.changed).items() if os.fsencode(path) in chosen.sizes)
    jobs = dict.fromkeys(one.job for one in sorted(brought, key=lambda one: -one.mtime_ns))
    by_use = zip_longest(*(ledger.attempt_folders.get(job, ()) for job in jobs))
    paths = dict.fromkeys(os.fsencode(path) for some in by_use for path in some if path)
    return ProjectManifest({}, list(paths)[:MOST_FOLDERS])


def withheld(ledger: Ledger, command: Sequence[str], uploaded: Collection[str], job: str) -> list[str]:
    """The files of other runs of this program that are in the project, and that the job was not given."""
    is_own = cache(lambda earlier: is_same_program(shlex.split(earlier), command))
    return [
        path + "/" if brought.size == FOLDER else path
        for path, brought in ledger.files.items()
        if path not in uploaded and not brought.is_apart and brought.job != job and is_own(brought.command)
        if _is_present(ledger, path)
    ]


def _is_present(ledger: Ledger, path: str) -> bool:
    """A folder counts only while it is empty. Otherwise its contents stand for it."""
    with suppress(OSError):
        return not stat.S_ISDIR((ledger.top / path).lstat().st_mode) or ledger.is_unchanged(path)
    return False


def _is_lock(path: str) -> bool:
    return posixpath.basename(path) in LOCKS.values()


def _run_folder(ledger: Ledger, path: str) -> str:
    """The folder in ``p2p-runs`` that has this path: that of its job, or of its member of a grid."""
    found = (_RUN_FOLDER if path in ledger.moved else _MEMBER_FOLDER).match(path)
    return found[0] if found else path


def _files(ledger: Ledger, paths: list[str]) -> str:
    jobs = sorted({ledger.files[path].job for path in paths})
    return f"the files of job{'s' * (len(jobs) > 1)} {first_of(jobs)}: {first_of(sorted(paths))}"


def _not_excluded(ledger: Ledger) -> Selection:
    with suppress(OSError, ValueError):
        return Selection(exclude=(ledger.top / OWN).read_text(encoding="utf-8").splitlines())
    return Selection()


def _created_folders(ledger: Ledger, paths: Sequence[str]) -> set[str]:
    return {above for path in paths for above in folders_above([path]) if len(above) > len(ledger.files[path].folder)}


def _remove(chosen: Chosen, ledger: Ledger, paths: list[str]) -> None:
    """The folders that a job created go too, because a program may take an empty one for a checkpoint."""
    unfinished = [path for path in map(os.fsdecode, chosen.sizes) if STAGING in path.split("/")]
    for path in (*paths, *unfinished):
        is_file = path not in ledger.files or ledger.files[path].size != FOLDER
        chosen.files -= chosen.sizes.pop(os.fsencode(path), None) is not None and is_file
    for path in _created_folders(ledger, paths):
        chosen.sizes.pop(os.fsencode(path), None)
    chosen.links = [path for path in chosen.links if os.fsencode(path) in chosen.sizes]
    kept = {ledger.files[path].folder for path in paths} - {""}
    emptied = kept - folders_above([*map(os.fsdecode, chosen.sizes), *kept])
    chosen.sizes.update(dict.fromkeys(map(os.fsencode, emptied), 0))


def _add(chosen: Chosen, ledger: Ledger, paths: list[str]) -> None:
    for path in paths:
        status = (ledger.top / path).lstat()
        is_file = stat.S_ISREG(status.st_mode)
        chosen.files += is_file and os.fsencode(path) not in chosen.sizes
        chosen.sizes[os.fsencode(path)] = status.st_size if is_file else 0
    for folder in folders_above(paths):  # no longer empty
        chosen.sizes.pop(os.fsencode(folder), None)


def _forget_omissions(chosen: Chosen, ledger: Ledger, paths: list[str]) -> None:
    """The upload would otherwise report these files as ignored."""
    known = {*paths, *(f"{folder}/" for folder in (*paths, *_created_folders(ledger, paths)))}
    chosen.omitted[:] = [one for one in chosen.omitted if not known.issuperset(one.paths)]
