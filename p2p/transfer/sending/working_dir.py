"""A working directory on the submitter's machine: the paths of its tree, the notices for the submitter, and the fields
that its jobs get. `p2p.transfer.sending.sender` uploads it. Blocks."""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any

from coordination.job_warnings import MAX_LISTED, MOST_NAMED, first_of
from coordination.jobs.values.output_paths import contains, outermost
from coordination.wording import few
from p2p.transfer.project_manifest import ProjectManifest
from p2p.transfer.sending import credentials, git, git_state, left_out, outside_links
from p2p.transfer.sending.choose import OWN, Chosen, choose, folders_above
from p2p.transfer.sending.earlier_run import EarlierRun
from p2p.transfer.sending.not_sent import UnsentFiles
from p2p.transfer.sending.omitted import CREDENTIAL, STEP_OUTPUT, Omitted, as_line
from p2p.transfer.sending.renaming import Renaming
from p2p.transfer.tree import Tree, shown

_PLACEHOLDERS = frozenset({".gitkeep", ".keep", ".gitignore"})  # files that only keep a directory in git
_WORD = re.compile(r"""[^\s"'=<>|;&(),]+""")


class WorkingDir:
    """Raises BadTree if the directory cannot be sent."""

    is_archived = False  # otherwise it may be part of a checkout on this machine

    def __init__(self, top: Path) -> None:
        self.top, self.chosen = top, choose(top, is_archived=self.is_archived)
        self.links = outside_links.find(top, self.chosen.links)
        self._not_sent = UnsentFiles(top, self.chosen)
        self._withheld: list[bytes] = []
        self.env_files: dict[str, str] = {}  # as in a job. Like `links`, they are chosen, but are not in the tree
        self._outputs: list[str] = []  # that are left out, and are more than an empty directory
        self.project: ProjectManifest | None = None  # if it is set, it is uploaded too, with the times of the files
        self.earlier_runs: Sequence[EarlierRun] = ()  # of a component that continues them
        self.renaming: Renaming | None = None
        # The paths whose contents some node has. If this is set, only what the cluster lacks needs a confirmation.
        self.on_cluster: Callable[[], Collection[bytes]] | None = None

    def withhold_credentials(self, token: str | None) -> None:
        """Removes the credentials that ``.p2pignore`` does not include. `token` is the one that the client uses.
        Then reads the ``.env`` files, which go with the jobs instead of the upload."""
        self._withhold(self._credentials(token))
        self.env_files, others = credentials.read_env_files(self.top, self.chosen.sizes)
        self._withhold(others)

    def withhold(self, file: Path) -> None:
        """Treats this file as a credential."""
        self._withhold(self._chosen_as(file))

    def _chosen_as(self, file: Path) -> list[bytes]:
        """The file's path in the upload, if it has one."""
        with suppress(ValueError):
            path = os.fsencode(file.resolve().relative_to(self.top.resolve()).as_posix())
            return [path] if path in self.chosen.sizes else []
        return []

    def _withhold(self, paths: list[bytes]) -> None:
        if found := [path for path in paths if path not in self.chosen.included]:
            self._omit(found, CREDENTIAL)
            self._withheld += found

    def _credentials(self, token: str | None) -> list[bytes]:
        return credentials.find(self.top, self.chosen.sizes, token)

    def leave_out(self, file: Path, rule: str) -> None:
        """Removes this file, unless ``.p2pignore`` includes it. `rule` explains that to a job that misses it."""
        self._omit([path for path in self._chosen_as(file) if path not in self.chosen.included], rule)

    def leave_out_outputs(self, steps: Sequence[Mapping[str, Any]]) -> None:
        """Removes the declared outputs of the jobs that run in this directory. The node creates their directories, so
        the tree is the same before and after they are fetched."""
        chosen = self.chosen
        for output, paths in _step_outputs(self.top, chosen, steps).items():
            for path in paths:
                del chosen.sizes[path]
            chosen.omitted.insert(0, Omitted(output, STEP_OUTPUT, [output], 1))
            if not output.endswith("/") or paths != [os.fsencode(output[:-1])]:
                chosen.files -= len(paths)
                self._outputs.append(output)

    def _omit(self, found: list[bytes], rule: str) -> None:
        self._remove(found)
        self.chosen.omitted[:0] = [Omitted(name, rule, [name], 1) for name in map(os.fsdecode, found[:MOST_NAMED])]

    def _remove(self, found: list[bytes]) -> None:
        """Their folders stay."""
        chosen = self.chosen
        for path in found:
            del chosen.sizes[path]
        emptied = emptied_folders(map(os.fsdecode, found), chosen.sizes)
        chosen.sizes.update(dict.fromkeys(map(os.fsencode, emptied), 0))
        chosen.files -= len(found)

    @property
    def paths(self) -> list[bytes]:
        """The paths that make up the tree."""
        others = set(map(os.fsencode, [*self.links, *self.env_files]))
        paths = [path for path in self.chosen.sizes if path not in others]
        return [*paths, *map(os.fsencode, emptied_folders(self.env_files, paths))]

    def has(self, place: str) -> bool:
        """Whether a job can start there, as far as that is known before its placeholders are filled."""
        return "{" in place or (self._is_sent(place) and (self.top / place).is_dir())

    @cached_property
    def _folders(self) -> set[str]:
        return folders_above(map(os.fsdecode, self.chosen.sizes))

    def _is_sent(self, place: str) -> bool:
        """Whether anything at this path is sent, or a link on the way to it."""
        paths = (place, *folders_above([place]))
        return place in self._folders or any(os.fsencode(path) in self.chosen.sizes for path in paths)

    def dangling_links(self, tree: Tree) -> list[str]:
        """A warning for each link whose target exists here and is not sent."""
        local = (entry for entry in tree.entries if entry.is_link and entry.path in self.chosen.sizes)
        links = [(os.fsdecode(entry.path), os.fsdecode(entry.content)) for entry in local]
        return [
            f"{path} is a link to {target}, which is not sent"
            for path, target in links
            if (place := posixpath.normpath(f"{path}/../{target}")) != "."
            and not self._is_sent(place)
            and (self.top / place).exists()
        ]

    def notices(self) -> list[str]:
        """One line each, where it applies, about large ignored files and Git LFS pointers, credentials,
        declared outputs and links."""
        lines = [self._not_sent.line()]
        if self._withheld:
            lines.append(credentials_notice(self._withheld))
        if self._outputs:
            line = as_line(self._outputs[0])
            lines.append(f"declared outputs not sent: {first_of(self._outputs)} (to send one, add {line} to {OWN})")
        if self.links:
            named = first_of([f"{path} -> {target}" for path, target in self.links.items()])
            lines.append(f"kept as links, whose targets are not sent and must exist on the node: {named}")
        return [line for line in lines if line]

    def left_out(self) -> list[str]:
        """One line for each reason why paths are not sent, apart from those that the `notices` name."""
        named = {large.pattern for large in self._not_sent.large()} | set(map(os.fsdecode, self._withheld))
        return left_out.lines(
            [entry for entry in self.chosen.omitted if entry.pattern not in named], self.chosen.never_sent
        )

    def job_fields(self, root: str) -> dict[str, Any]:
        """The fields of a job that runs in this directory."""
        optional: dict[str, Any] = {"links": self.links, "not_sent": self._not_sent.job_field()}
        optional["env_files"] = self.env_files
        optional["git"] = None if self.is_archived else git_state.state_of(self.top)
        return {"working_dir": root, **{name: value for name, value in optional.items() if value}}


def credentials_notice(withheld: Sequence[bytes]) -> str:
    named = few([shown(path) for path in withheld], MAX_LISTED)
    return f"credentials not sent: {named} (to send one, add {as_line(os.fsdecode(withheld[0]))} to {OWN})"


def emptied_folders(removed: Iterable[str], remaining: Iterable[bytes]) -> set[str]:
    """The folders of the `removed` files in which nothing remains."""
    folders = {path.rpartition("/")[0] for path in removed} - {""}
    return folders and folders - folders_above(map(os.fsdecode, remaining))


def _step_outputs(top: Path, chosen: Chosen, steps: Sequence[Mapping[str, Any]]) -> dict[str, list[bytes]]:
    """Local copies of the declared outputs of a job file's steps, which must not count as a change of its code.

    Returns the chosen paths by the output that they belong to. The name of a directory ends with a slash. A path that
    may be input is never among them.
    """
    starts = {_in_folder(step, ".") for step in steps}
    declared = {_in_folder(step, path) for step in steps for path in step.get("outputs", ())}
    outputs = outermost(sorted(path for path in declared if not any(contains(path, start) for start in starts)))
    present = [path for path in outputs if (top / path).exists() and not (top / path).is_symlink()]
    if not present or (tracked := _tracked(top)) is None:
        return {}
    # A step without sources can only have got the files that its command names from the upload.
    texts = [(step, text) for step in steps if not step.get("from") for text in step.get("command") or ()]
    named = {_in_folder(step, word) for step, text in texts for word in _WORD.findall(text)}
    kept = chosen.included | chosen.included_by_folder | set(map(os.fsencode, chosen.links))
    paths = {os.fsdecode(path): path for path in chosen.sizes if path not in kept}
    found = {}
    for output in present:
        if any(contains(output, path) for path in tracked):
            continue
        inputs = [path for path in named if path.startswith(f"{output}/")]
        own = [
            raw
            for path, raw in paths.items()
            if path == output
            or (
                contains(output, path)
                and _is_result(top, path)
                and not any(contains(input_path, path) for input_path in inputs)
            )
        ]
        if own:
            found[output + "/" * (top / output).is_dir()] = own
    return found


def _in_folder(step: Mapping[str, Any], path: str) -> str:
    return posixpath.normpath(posixpath.join(step.get("cwd") or ".", path))


def _is_result(top: Path, path: str) -> bool:
    """A program may expect to find an empty directory."""
    return posixpath.basename(path) not in _PLACEHOLDERS and not (top / path).is_dir()


def _tracked(top: Path) -> list[str] | None:
    """The files that git tracks, without placeholders. None if git fails."""
    try:
        paths = git.output(top, ["ls-files", "-z"]).split("\0")[:-1] if git.checkout_of(top) else []
    except git.GitFails:
        return None
    return [path for path in paths if posixpath.basename(path) not in _PLACEHOLDERS]
