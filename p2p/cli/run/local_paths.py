"""The paths of this machine in a job's arguments and variables.

An absolute path inside the project is redirected to the job's copy (`coordination.jobs.values.start_paths`). A path to
data that is not uploaded stays as it is, because the node may have it, and a note explains how to send that data. So
does a path that no output covers if a node has the project's folder, because its copy would not come back.
If the path is the project itself, a node that has the folder completes the copy
(`p2p.worker.workspace.ignored_copies`).
"""

from __future__ import annotations

import glob
import os
import posixpath
import re
import shlex
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from itertools import takewhile
from pathlib import Path
from urllib.parse import quote

from coordination.jobs.values import start_paths
from coordination.jobs.values.ignored_files import IgnoredFiles
from p2p.cli.run.windows_paths import WindowsPaths, as_stored
from p2p.cli.submit.working_folder import WorkingFolder
from p2p.merge.other_versions import RUNS
from p2p.system import portable
from p2p.transfer.sending import credentials
from p2p.transfer.sending.choose import OF_ENVIRONMENT, folders_above
from p2p.transfer.sending.omitted import ENVIRONMENT, covers

MAX_PATH_CHARS, MAX_PATHS = 4_096, 10_000  # beyond the second limit, the disk is no longer examined for notes
_ROOT = r"[A-Za-z]:[\\/]" if portable.WINDOWS else "/(?!/)"
_REST = r"""[^\s'";|&<>()`,:\]]*"""
_URL = r"\bfile:/{0,3}" if portable.WINDOWS else r"\bfile:(?://)?"
# A colon is a boundary only after another path, because HOST:/path is a path on another machine.
_BEFORE = rf"""(?P<url>{_URL})|(?P<colon>(?<=:))|(?<=sqlite:///)|(?<=^-[A-Za-z])|(?<![^\s='",;|&<>(\[@])"""
_WORD = re.compile(r"""[^\s'";|&<>()`=,\[\]]+""")
_WHOLE_FOLDER = re.compile(rf"""{re.escape(start_paths.START)}(/\.\.?)*/?(?![^\s'";|&<>()`,:\]])""")
_PATTERN = re.compile(r"[*?{\[]")
_OF_EVERY_MACHINE = re.compile(r"/((usr|s?bin|lib(32|64)?|etc|proc|sys|dev(?!/shm/))(/.*)?|(var/)?tmp|opt|home)?")


class LocalPaths:
    """For a job that starts at `place` in the upload. Paths without a root are relative to the upload's top, as are the
    files that earlier runs `brought` and the job's `inputs`. `outputs` are as in ``--output``. `is_on_a_node` tells
    whether a node may have a folder."""

    def __init__(
        self,
        working: WorkingFolder,
        place: str,
        *,
        brought: Collection[str],
        inputs: Collection[str],
        outputs: Collection[str] = (".",),
        is_on_a_node: Callable[[Path], bool],
    ) -> None:
        self._working, self._top, self._place = working, working.top, place
        self._brought, self._inputs, self._is_on_a_node = brought, inputs, is_on_a_node
        self._outputs = outputs
        self._not_kept: dict[str, None] = {}  # as written
        self.redirected: dict[str, str] = {}  # as written -> relative to the start
        self.unsent: dict[Path, str] = {}  # -> as written
        self._examined = 0
        declared = [*outputs, *(posixpath.relpath(f"/{path}", f"/{place}") for path in inputs)]
        self.windows = WindowsPaths(self._top / place, declared)

    def revised(self, text: str, *, is_program: bool = False, is_search_path: bool = False) -> str:
        """An argument or a variable's value as the job should get it."""
        if is_search_path:
            return ":".join(map(self._redirect, text.split(os.pathsep)))
        text = self._redirect(text)
        if not is_program:
            self._note_relative(text)
        return text

    def ignored_files(self, texts: Iterable[str], earlier: Mapping[str, str]) -> IgnoredFiles | None:
        """What a node should add to the copy, if one of these revised texts names the folder where the job starts or
        one above it. `earlier` has the files of earlier runs, each with the user's own folder above it."""
        if portable.WINDOWS or not any(map(_WHOLE_FOLDER.search, texts)) or not self._is_on_a_node(self._top):
            return None
        patterns = [
            omitted.pattern
            for omitted in self._working.chosen.omitted
            if omitted.rule != ENVIRONMENT and RUNS not in omitted.pattern.split("/")
        ]
        withheld = set()
        for path, folder in earlier.items():
            if any(covers(pattern, path) for pattern in patterns) and not self._is_uploaded(path):
                created = (above for above in folders_above([path]) if len(above) > len(folder))
                withheld.add(min((above for above in created if f"{above}/" not in patterns), key=len, default=path))
        return IgnoredFiles(str(self._top), patterns, sorted(withheld))

    def notes(self, p2pctl: str) -> Iterator[str]:
        """One line for each path that does not lead to the copy. `p2pctl` is how suggested commands start."""
        for written in self.windows.ambiguous:
            yield f"{written} is passed with its backslashes; if it is a path, write {portable.with_slashes(written)}"
        for written in self._not_kept:
            yield f"{written} is in no --output, so the job uses the node's own; a relative path leads to its copy"
        for path, written in self.unsent.items():
            if _is_in_environment(path):
                if path.is_relative_to(self._top):
                    yield (
                        f"{written} is in a Python environment, which is not uploaded, so the node must have it; "
                        "a program that is named without its path comes from the job's own packages"
                    )
            elif not _is_program(path) and not _is_login(path):
                yield f"{written} is not uploaded, so the node must have it; {self._how_to_send(path, written, p2pctl)}"

    def _how_to_send(self, path: Path, written: str, p2pctl: str) -> str:
        name = re.sub(r"[^A-Za-z0-9._-]+", "-", path.name).lstrip("._-")[:100] or "data"
        start, more = self._top / self._place, ""
        if path.is_relative_to(start):
            at = path.relative_to(start).as_posix()
        else:
            at = f"inputs/{name}" if os.path.lexists(start / name) else name
            more = f" and write {at} in place of {written}"
        given = shlex.quote(name if at == name else f"{name}:{at}")
        return f"to send it, run `{p2pctl} files put {shlex.quote(str(path))} {name}`, then add `--input {given}`{more}"

    # -- finding paths -------------------------------------------------------------------------------------------------

    @cached_property
    def _absolute(self) -> re.Pattern[str]:
        """The project's own path may contain characters that otherwise end a path."""
        shells = Path(os.environ.get("PWD", ""))  # it may lead through a link
        tops = [self._top, *(folder for folder in (shells, *shells.parents) if folder.anchor and self._is_top(folder))]
        starts = "|".join([*map(_pattern_of, tops), _ROOT])
        return re.compile(f"(?:{_BEFORE})(?P<path>(?:{starts}){_REST})")

    def _is_top(self, path: Path) -> bool:
        with suppress(OSError, ValueError):
            return path.samefile(self._top)
        return False

    def _inside(self, path: Path) -> str | None:
        """The path from the top. Links are followed on the way into the project, but not inside it."""
        if path.is_relative_to(self._top):
            inside = path.relative_to(self._top).as_posix()
            return as_stored(self._top, inside) if portable.WINDOWS else inside
        for above in (*reversed(path.parents), path):
            if not os.path.exists(above):  # noqa: PTH110 - accepts any text
                break
            if (real := above.resolve()).is_relative_to(self._top):
                return (real / path.relative_to(above)).relative_to(self._top).as_posix()
        return None

    def _redirect(self, text: str) -> str:
        if portable.WINDOWS:
            text = self.windows.revised(text)
        pieces, end = list[str](), 0
        for found in self._absolute.finditer(text):
            if found["colon"] is None or (pieces and found.start() == end + 1):
                pieces += [text[end : found.start()], self._replace(found)]
                end = found.end()
                if portable.WINDOWS and found["path"] in self.redirected and _has_parent(text[found.start("path") :]):
                    return "".join([*pieces, portable.with_slashes(text[end:])])  # the rest of a name with spaces
        return "".join([*pieces, text[end:]])

    def _replace(self, found: re.Match[str]) -> str:
        written = found["path"]
        encoded_top = quote(self._top.as_posix(), safe="/:")
        if found["url"] and written.startswith(encoded_top):
            written = self._top.as_posix() + written.removeprefix(encoded_top)
        if len(written) > MAX_PATH_CHARS:
            return found[0]
        rest = found.string[found.start("path") : found.start("path") + MAX_PATH_CHARS]
        whole = rest if os.path.lexists(rest) else written  # a name with spaces
        inside = self._inside(Path(os.path.normpath(written)))
        if not self._will_have(Path(os.path.normpath(whole)), whole, is_absolute=True) or inside is None:
            return found[0]
        if not self._is_kept(inside) and not self._is_input(inside) and self._is_on_a_node(self._top):
            self._not_kept[written] = None
            return found[0]
        relative = posixpath.relpath(f"/{inside}", f"/{self._place}")
        self.redirected[written] = relative
        # The ending matters to rsync.
        ending = next((suffix for suffix in ("/", "/.") if portable.with_slashes(written).endswith(suffix)), "")
        return ("file:" if found["url"] else "") + start_paths.marked(relative) + ending

    def _note_relative(self, text: str) -> None:
        value = text.partition("=")[2] or text
        is_one_path = len(value) <= MAX_PATH_CHARS and os.path.lexists(self._top / self._place / value)
        # In a line of shell or of code, a word without a slash is rarely a path.
        words = [value] if is_one_path else [word for word in _WORD.findall(text) if "/" in word]
        for word in words:
            is_relative = word and not Path(word).anchor and start_paths.START not in word
            if is_relative and len(word) <= MAX_PATH_CHARS and self._examined < MAX_PATHS:
                self._examined += 1
                path = self._top / self._place / os.path.expanduser(word)  # noqa: PTH111 - accepts any text
                self._will_have(Path(os.path.normpath(path)), word, is_absolute=False)

    # -- deciding ------------------------------------------------------------------------------------------------------

    def _will_have(self, path: Path, written: str, *, is_absolute: bool) -> bool:
        """Whether the job's copy can take the place of this path. Records it in `unsent` if it has other data."""
        if _PATTERN.search(written) and (folder := _folder_of_pattern(path)):
            path, written = folder, re.sub(r"/?[^/]*[*?{\[][^/]*(/.*)?$", "", written) or "."
        inside = self._inside(path)
        if inside is None:
            is_common = _OF_EVERY_MACHINE.fullmatch(path.as_posix()) or self._top.is_relative_to(path)
            if not is_common and path != Path.home() and _has_data(path):
                self.unsent.setdefault(path, written)
            return False
        if self._is_provided(inside):
            return True
        if not os.path.lexists(path):
            return not is_absolute or self._has_place_for(inside)
        if self._is_uploaded(inside):
            if not (is_absolute and self._has_ignored_part(inside) and self._is_on_a_node(path)):
                return True
        elif not _has_data(path):
            if is_absolute and path.is_dir():  # an ignored folder that the user has made for the results
                self._working.chosen.sizes[os.fsencode(inside)] = 0
            return path.is_dir()
        if not self._is_credential(inside):
            self.unsent.setdefault(self._top / inside, written)
        return False

    def _has_place_for(self, inside: str) -> bool:
        """For a path that does not exist. If its folder is ignored, the job gets that folder empty, unless the path
        leads to other data: through a link, or as the common start of file names."""
        path = self._top / inside
        folder = next(above for above in path.parents if os.path.lexists(above))
        name = folder.relative_to(self._top).as_posix()
        if name == "." or self._is_input(name) or self._is_uploaded(name):
            return True
        is_prefix = folder == path.parent and any(folder.glob(f"{glob.escape(path.name)}[._]*"))
        is_data = is_prefix and name not in self._brought_folders and self._is_on_a_node(folder)
        if is_data or Path(os.path.realpath(folder)) != folder or not os.path.isdir(folder):  # noqa: PTH112 - never raises
            self.unsent.setdefault(folder, str(folder))
            return False
        self._working.chosen.sizes[os.fsencode(name)] = 0
        return True

    def _is_provided(self, inside: str) -> bool:
        return inside == "." or self._is_input(inside) or inside in self._brought or inside in self._brought_folders

    def _is_input(self, inside: str) -> bool:
        return any(f"{inside}/".startswith(f"{path}/") for path in self._inputs)

    def _is_kept(self, inside: str) -> bool:
        """Whether an output may have this path, or files below it."""
        path = self._top / inside
        return any(path.is_relative_to(kept) or kept.is_relative_to(path) for kept in self._kept)

    @cached_property
    def _kept(self) -> list[Path]:
        """The outputs, up to their first wildcard or placeholder. ``.`` is the whole project."""
        start, kept = self._top / self._place, []
        for output in self._outputs:
            path = Path(os.path.normpath(start / output))
            inside = Path("." if path == start else self._inside(path) or ".")
            kept.append(self._top.joinpath(*takewhile(lambda name: not _PATTERN.search(name), inside.parts)))
        return kept

    def _is_uploaded(self, inside: str) -> bool:
        chosen = self._working.chosen
        is_linked = not folders_above([inside]).isdisjoint(chosen.links)
        is_chosen = os.fsencode(inside) in chosen.sizes or is_linked or inside in self._uploaded_folders
        return is_chosen and not self._is_credential(inside)

    def _is_credential(self, inside: str) -> bool:
        """The upload removes these later, and names them itself."""
        chosen, path = self._working.chosen, os.fsencode(inside)
        sizes = {path: chosen.sizes.get(path, 0)}
        return path not in chosen.included and bool(credentials.find(self._top, sizes, None))

    def _has_ignored_part(self, inside: str) -> bool:
        """As a folder of data has whose README is tracked. The folder where the job starts is never one."""
        omitted = (omission.pattern for omission in self._working.chosen.omitted if omission.rule != ENVIRONMENT)
        is_start = f"{self._place}/".startswith(f"{inside}/")
        return not is_start and any(pattern.startswith(f"{inside}/") for pattern in omitted)

    @cached_property
    def _brought_folders(self) -> set[str]:
        return folders_above(self._brought)

    @cached_property
    def _uploaded_folders(self) -> set[str]:
        return folders_above(map(os.fsdecode, self._working.chosen.sizes))


def _pattern_of(top: Path) -> str:
    """Windows accepts both separators, and ignores letter case."""
    pattern = re.escape(top.as_posix())
    if portable.WINDOWS:
        return "(?i:" + pattern.replace("/", r"[\\/]") + ")"
    return pattern


def _has_parent(text: str) -> bool:
    return os.path.lexists(Path(text).parent)


def _folder_of_pattern(path: Path) -> Path | None:
    """The folder for whose contents a path with a wildcard or a placeholder stands, if that folder exists."""
    for below in (path, *path.parents):
        if os.path.lexists(below):
            break
        if _PATTERN.search(below.name) and os.path.lexists(below.parent):
            return below.parent
    return None


def _has_data(path: Path) -> bool:
    with suppress(OSError, ValueError):
        if not path.is_dir():
            return path.is_file()
        with os.scandir(path) as entries:
            return any(entries)
    return False


def _is_program(path: Path) -> bool:
    return path.parent.name == "bin" and path.is_file() and os.access(path, os.X_OK)


def _is_login(path: Path) -> bool:
    """A note must not advise storing such a file in the cluster."""
    with suppress(OSError):
        name = os.fsencode(path.relative_to(path.anchor).as_posix())
        return path.is_file() and bool(credentials.find(Path(path.anchor), {name: path.stat().st_size}, None))
    return False


def _is_in_environment(path: Path) -> bool:
    return any(os.path.lexists(above / mark) for above in (path, *path.parents) for mark in OF_ENVIRONMENT)
