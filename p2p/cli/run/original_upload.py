"""Gives the results in an upload their original names, and adds the links that lead to them. Blocks."""

from __future__ import annotations

import os
import posixpath
import shlex
from collections.abc import Callable, Collection, Mapping, Sequence

from coordination.job_warnings import first_of
from p2p.cli.ledger import ProjectLedger
from p2p.cli.run import afresh
from p2p.cli.run.original_names import Originals, SkippedLink
from p2p.transfer.fetching.local_names import as_bytes
from p2p.transfer.sending.choose import folders_above
from p2p.transfer.sending.own_rules import OwnRules
from p2p.transfer.sending.renaming import Renaming
from p2p.transfer.sending.working_dir import WorkingDir

MOST_HOPS = 40  # of a chain of links, as on Linux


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
    unchanged = _unchanged(originals, sent, " ".join([*command, options]))
    paths = {path: originals.original(path, unchanged) for path in sent}
    leaves = {paths[path] for path in files if not (working.top / path).is_dir()}
    links = _links(originals, ledger, paths, command, continues=continues)
    links = {path: link for path, link in links.items() if leaves.isdisjoint(folders_above([path]))}
    working.renaming = Renaming(
        {as_bytes(path): as_bytes(original) for path, original in paths.items() if path != original},
        {as_bytes(path): (as_bytes(link.target), link.mtime_ns) for path, link in links.items()},
    )
    restored = [*(paths[path] for path in (sent & originals.names.keys()) - unchanged), *links]
    if restored:
        say(f"the job gets these names and links as an earlier run wrote them: {_named(restored)}")
    if unchanged:
        say(f"uploaded under the local name, which the command uses or whose original is taken: {_named(unchanged)}")


def _named(paths: Collection[str]) -> str:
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


def _unchanged(originals: Originals, sent: set[str], text: str) -> set[str]:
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


def _links(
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
    for _ in range(MOST_HOPS):
        link = min(links.keys() & {path, *folders_above([path])}, default=None)
        if link is None:
            break
        path = posixpath.normpath(f"{link}/../{links[link].target}{path.removeprefix(link)}")
    return path
