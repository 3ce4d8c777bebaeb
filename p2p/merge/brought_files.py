"""Adds the files that earlier runs brought back to the next upload. Blocks.

A job finds the results of earlier runs as the same command would in a shell, even if git ignores them. Otherwise a
training could not continue from its checkpoint. Three kinds of files stay behind, unless the command names them: those
in ``p2p-runs``, those that ``.p2pignore`` excludes, and those that are withheld from a job which starts `afresh`.

`revise` first changes the upload's list of files according to the `ledger`, and `manifest` tells the node which of them
came from earlier runs. `restore_originals` then gives these files the names that their job wrote, and adds the links
that lead to them. Both were recorded by `job_changes` if this system could not store them.
"""

from __future__ import annotations

import os
import posixpath
import shlex
import stat
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import cache
from itertools import chain, islice, zip_longest
from typing import NamedTuple

from coordination.job_warnings import first_of
from p2p.merge import afresh
from p2p.merge.job_changes import Originals, SkippedLink
from p2p.merge.ledger import FOLDER, Brought, ProjectLedger
from p2p.merge.local_project import LocalProject
from p2p.merge.other_versions import run_folder_of
from p2p.transfer.fetching.landing import STAGING
from p2p.transfer.fetching.local_names import as_bytes
from p2p.transfer.holes import data_bytes_at
from p2p.transfer.project_manifest import ProjectManifest
from p2p.transfer.sending.choose import Chosen, folders_above
from p2p.transfer.sending.omitted import MAX_LISTED, Omitted
from p2p.transfer.sending.own_rules import OwnRules
from p2p.transfer.sending.renaming import Renaming
from p2p.transfer.sending.working_dir import WorkingDir

MOST_FOLDERS = 64
_MOST_HOPS = 40  # of a chain of links, as on Linux


class Revision(NamedTuple):
    """The earlier files that a job gets, without empty folders, and those that it lacks because it starts afresh."""

    sent: list[str]
    withheld: list[str]


def revise(
    chosen: Chosen,
    ledger: ProjectLedger,
    command: Sequence[str],
    place: str,
    unwanted: Collection[str] = (),
    *,
    is_first: bool = True,
) -> Revision:
    """Changes the upload for a job that starts at `place`. One of the `unwanted` files stays in it if the user has
    changed that file, and no rule ignores it. Naming their folder does not give them to a job's further components,
    which would pass them on to the first."""
    present = {
        path: brought for path, brought in _present(ledger).items() if brought.is_apart or not afresh.is_lock(path)
    }
    named, rules = _named(command, place), OwnRules(ledger.top)
    asked = {path for path in _asked_for(present, named, place) if is_first or path in named or path not in unwanted}
    asked_runs = {run_folder_of(path, of_member=True) for path in asked if present[path].is_apart}
    sent, withheld, others = list[str](), list[str](), list[str]()
    for path, brought in present.items():
        is_users = os.fsencode(path) in chosen.sizes and not ledger.is_unchanged(path)
        if path in asked:
            sent.append(path)
        elif rules.leave_out(path, is_folder=brought.size == FOLDER) or (
            brought.is_apart and run_folder_of(path, of_member=True) not in asked_runs
        ):
            others += [path] if ledger.is_unchanged(path) else []
        else:
            (withheld if path in unwanted and not is_users else sent).append(path)
    _remove(chosen, ledger, [*withheld, *others], place)
    _add(chosen, ledger, sent)
    _forget_omissions(chosen, ledger, [*sent, *withheld, *others])
    return Revision([path for path in sent if present[path].size != FOLDER], withheld)


def _asked_for(present: dict[str, Brought], named: dict[str, set[str]], place: str) -> set[str]:
    """The files that the command names, also through a folder, other than as the place where it writes."""

    @cache
    def newly_named(earlier: str) -> set[str]:
        before = _named(shlex.split(earlier), place)
        return {path for path, options in named.items() if _is_new_use(options, before.get(path, set()))}

    return {
        path
        for path, brought in present.items()
        if (named.keys() if brought.is_apart else newly_named(brought.command)) & {path, *folders_above([path])}
    }


def _named(command: Sequence[str], place: str) -> dict[str, set[str]]:
    """The arguments and the values of options, as paths from the top of the project. Each has the long options or the
    keys that it was given for, and "" for any other use."""
    found: dict[str, set[str]] = {}
    for words in (command, afresh.words_of(command)):
        for before, word in zip(["", *words], words, strict=False):
            key, _, value = word.replace("\\=", "=").partition("=")  # Hydra escapes the signs in epoch=1-step=8.ckpt
            uses = [(before if before.startswith("--") and "=" not in before else "", word), (key, value.strip("'\""))]
            for option, path in [*uses, (key, value.partition("=")[2])]:
                if path and not afresh.SEPARATORS.search(option):
                    found.setdefault(posixpath.normpath(posixpath.join(place, path)), set()).add(option)
    found.pop(posixpath.normpath(place), None)
    return found


def _is_new_use(now: set[str], earlier: set[str]) -> bool:
    """A path that two commands give for the same option is where the program writes. A short option or a position may
    be another spelling of any option."""
    return now > earlier or bool(now - earlier and "" not in now | earlier)


def on_cluster(ledger: ProjectLedger, chosen: Chosen) -> set[bytes]:
    """The uploaded files that came from the cluster, and have not changed since."""
    sent = (path for path in ledger.files | ledger.changed if chosen.sizes.get(os.fsencode(path)))
    return set(map(os.fsencode, filter(ledger.is_unchanged, sent)))


def manifest(chosen: Chosen, ledger: ProjectLedger) -> ProjectManifest:
    """The manifest of the revised upload, without its times. The files of an earlier run may name its folder."""
    known = ledger.files | ledger.changed
    sent = sorted((path for path in known if os.fsencode(path) in chosen.sizes), key=lambda path: -known[path].mtime_ns)
    jobs = dict.fromkeys(known[path].job for path in sent)
    by_use = zip_longest(*(ledger.attempt_folders.get(job, ()) for job in jobs))
    paths = dict.fromkeys(os.fsencode(path) for some in by_use for path in some if path)
    return ProjectManifest({}, list(paths)[:MOST_FOLDERS], brought=[*map(os.fsencode, sent)])


def _present(ledger: ProjectLedger) -> dict[str, Brought]:
    """A folder counts only while it is empty, and nothing counts that the user has moved behind a link."""
    is_folder = cache(LocalProject(ledger.top).is_folder)

    def is_present(path: str) -> bool:
        with suppress(OSError):
            if "/" not in path or is_folder(path.rpartition("/")[0]):
                return not stat.S_ISDIR(os.lstat(f"{ledger.top}/{path}").st_mode) or ledger.is_unchanged(path)
        return False

    return {path: brought for path, brought in ledger.files.items() if is_present(path)}


def listed(ledger: ProjectLedger, paths: list[str], *, verbose: bool) -> str:
    jobs = sorted({ledger.files[path].job for path in paths}, key=lambda job: (len(job), job))
    named = ", ".join(sorted(paths)) if verbose else first_of(sorted(paths))
    return f"the files of job{'s' * (len(jobs) > 1)} {first_of(jobs)}: {named}"


def _remove(chosen: Chosen, ledger: ProjectLedger, paths: list[str], place: str) -> None:
    """The folders that a job created go too, because a program may take an empty one for a checkpoint. The job still
    needs the `place` where it starts."""
    staging = os.fsencode(STAGING)
    unfinished = [os.fsdecode(path) for path in chosen.sizes if staging in path and staging in path.split(b"/")]
    for path in (*paths, *unfinished):
        is_file = path not in ledger.files or ledger.files[path].size != FOLDER
        chosen.files -= chosen.sizes.pop(os.fsencode(path), None) is not None and is_file
    for path in ledger.created_folders(paths):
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
    chosen.drop_folders_above(paths)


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


# -- original names and links ------------------------------------------------------------------------------------------


def restore_originals(
    working: WorkingDir, command: Sequence[str], options: str, say: Callable[[str], None], *, continues: bool
) -> None:
    """Sets `working.renaming`. A local name stays if the command or the text of the job's `options` has it, because
    the program will look for that name."""
    originals = Originals(working.top)
    if not (originals.names or originals.links):
        return
    ledger = ProjectLedger(working.top)
    with ledger.updated():
        originals = Originals(working.top)
        _forget_deleted(originals, ledger)
        originals.save()
    files = set(map(os.fsdecode, working.chosen.sizes))
    sent = files | folders_above(files)
    unchanged = _keeping_local_names(originals, sent, " ".join([*command, options]))
    paths = {path: originals.original(path, unchanged) for path in sent}
    leaves = {paths[path] for path in files if not (working.top / path).is_dir()}
    links = _links_to_restore(originals, ledger, paths, command, continues=continues)
    links = {path: link for path, link in links.items() if leaves.isdisjoint(folders_above([path]))}
    working.renaming = Renaming(
        {as_bytes(path): as_bytes(original) for path, original in paths.items() if path != original},
        {as_bytes(path): (as_bytes(link.target), link.mtime_ns) for path, link in links.items()},
    )
    restored = [*(paths[path] for path in (sent & originals.names.keys()) - unchanged), *links]
    if restored:
        say(f"the job gets these names and links as an earlier run wrote them: {_quoted(restored)}")
    if unchanged:
        say(f"uploaded under the local name, which the command uses or whose original is taken: {_quoted(unchanged)}")


def _quoted(paths: Collection[str]) -> str:
    return first_of(sorted(map(repr, paths)))


def _forget_deleted(originals: Originals, ledger: ProjectLedger) -> None:
    """The user cannot delete a link, so it goes with its target."""
    brought = {*ledger.files, *ledger.changed}
    brought |= folders_above(brought)
    originals.names = {path: name for path, name in originals.names.items() if path in brought}
    present = set(map(originals.original, brought))
    targets = {path: _resolved(path, originals.links) for path in originals.links}
    for path, target in targets.items():
        if target not in present and not os.path.lexists(ledger.top / target):
            del originals.links[path]


def _keeping_local_names(originals: Originals, sent: set[str], text: str) -> set[str]:
    """The renamed paths that keep their local names. Of two with the same original, the later one gets it."""
    taken = set(sent)
    unchanged = set()
    for path, name in reversed(originals.names.items()):
        if path not in sent:
            continue
        folder, local_name = posixpath.split(path)
        original = posixpath.join(folder, name)
        if local_name in text or original in taken:
            unchanged.add(path)
        else:
            taken.add(original)
    return unchanged


def _links_to_restore(
    originals: Originals, ledger: ProjectLedger, paths: Mapping[str, str], command: Sequence[str], *, continues: bool
) -> dict[str, SkippedLink]:
    """The links whose targets are among the uploaded `paths`. A program that starts afresh does not get its own."""
    sent = set(paths.values())
    commands = {brought.command for brought in ledger.files.values()}
    same = {earlier for earlier in commands if afresh.is_same_program(shlex.split(earlier), command)}
    own = {paths[path] for path, brought in ledger.files.items() if path in paths and brought.command in same}
    own |= folders_above(own)
    rules = OwnRules(ledger.top)
    links = {}
    for path, link in originals.links.items():
        target = _resolved(path, originals.links)
        is_free = path not in sent and folders_above([path]).isdisjoint(originals.links)
        is_given = continues or target in own or not afresh.is_same_program(link.command, command)
        if target in sent and is_free and is_given and not rules.leave_out(path):
            links[path] = link
    return links


def _resolved(path: str, links: Mapping[str, SkippedLink]) -> str:
    for _ in range(_MOST_HOPS):
        link = min(links.keys() & {path, *folders_above([path])}, default=None)
        if link is None:
            break
        path = posixpath.normpath(f"{link}/../{links[link].target}{path.removeprefix(link)}")
    return path
