"""Lets a project that takes its version from git (setuptools-scm, hatch-vcs) build in an upload, which has no ``.git``.

The upload gets the files that these tools read in a source archive. Unlike a variable, a file applies only to the
project beside it. From `ARCHIVAL` the tools compute the version by the project's own rules. That format cannot express
uncommitted changes, and hatch-vcs does not find it in a subfolder. In these cases, if the project has the default
rules, the version is computed here and put in `PKG_INFO`. Blocks.
"""

from __future__ import annotations

import json
import os
import re
import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from p2p.transfer.sending import git

ARCHIVAL, PKG_INFO = b".git_archival.txt", b"PKG-INFO"
FILE_LIST = b"scm_file_list.json"  # from this, setuptools-scm 10 takes the data files of a package
GENERATED = (ARCHIVAL, PKG_INFO, FILE_LIST)
MOST_PROJECTS = 100  # in one upload
MOST_BYTES = 1 << 20  # of a project's configuration
_CONFIGURATIONS = (b"pyproject.toml", b"setup.py", b"setup.cfg")
_USES_GIT = re.compile(r"setuptools[-_]scm|hatch[-_]vcs|use_scm_version")
_HATCH = re.compile(r"hatch[-_]vcs")
_LOOKS_ABOVE = re.compile(r"""search_parent_directories|\broot["']?\s*[=:]\s*["']?\.\.""")
_OWN_RULES = re.compile(r"version_scheme|local_scheme|tag[-_.](?:regex|pattern)|version_cls|normalize")
_SAME_RULES = re.compile(r"""\w+_scheme["']?\s*[=:]\s*["'](?:guess-next-dev|node-and-date|no-local-version)["']""")
_MATCH = re.compile(r"""--match[=\s"',\\]+([^\s"',\\]+)""")  # in a `describe_command`, which is never run
_FALLBACK = re.compile(r"""fallback[-_]version["']?\s*[=:]\s*["']([\w.+!]+)""")
_NAME = re.compile(r"""(?m)^\s*name\s*=\s*["']?([\w.-]+)""")
_TAG = re.compile(r"(?:[\w-]+-)?[vV]?(\d+(?:\.\d+)*(?:(?:a|b|rc|\.post)\d+)?)(\.dev0)?")


def added_files(top: Path, paths: Collection[bytes]) -> dict[bytes, bytes]:
    """The contents, by path, to add to the upload of these `paths` of the folder `top`."""
    projects: dict[bytes, str] = {}  # the path of a folder with its final slash -> its configuration
    for path in (path for path in paths if path.endswith(_CONFIGURATIONS)):
        folder, slash, name = path.rpartition(b"/")
        if name in _CONFIGURATIONS and folder + slash + PKG_INFO not in paths:
            with suppress(OSError), (top / os.fsdecode(path)).open("rb") as file:
                text = re.sub(r"(?m)^\s*#.*", "", file.read(MOST_BYTES).decode(errors="replace"))
                projects[folder + slash] = f"{projects.get(folder + slash, '')}\n{text}"
    added: dict[bytes, bytes] = {}
    for prefix in sorted(prefix for prefix, text in projects.items() if _USES_GIT.search(text))[:MOST_PROJECTS]:
        place, text = (top / os.fsdecode(prefix)).resolve(), projects[prefix]
        checkout = git.checkout_of(place)
        # A copy of another project in a subfolder does not have the version of this checkout.
        if checkout is not None and (checkout == place or _LOOKS_ABOVE.search(text)):
            with suppress(git.GitFails):
                files = _files(checkout, text, is_top=checkout == place)
                if not _HATCH.search(text):
                    own = sorted(os.fsdecode(path[len(prefix) :]) for path in paths if path.startswith(prefix))
                    files[FILE_LIST] = json.dumps({"files": own}, indent=0) + "\n"
                added |= {prefix + name: os.fsencode(content) for name, content in files.items()}
    return added


def _files(checkout: Path, configuration: str, *, is_top: bool) -> dict[bytes, str]:
    """`is_top` is whether the project is at the top of the checkout. Raises GitFails, also if there is no commit."""
    commit, date = git.output(checkout, ["log", "-1", "--no-show-signature", "--format=%H %cI"]).split()
    try:
        patterns = [f"--match={pattern}" for pattern in _MATCH.findall(configuration) or ["*[0-9]*"]]
        described = git.output(checkout, ["describe", "--tags", "--long", *patterns])
        tag, distance, _ = described.rsplit("-", 2)
    except git.GitFails:  # there is no tag
        tag = next(iter(_FALLBACK.findall(configuration)), "0.0")
        distance = git.output(checkout, ["rev-list", "--count", "HEAD", "--"]).strip()
    dirty = bool(git.output(checkout, ["--no-optional-locks", "status", "--porcelain", "--untracked-files=no"]))
    node, version = f"g{commit[:9]}", _TAG.fullmatch(tag)
    if not version or _OWN_RULES.search(_SAME_RULES.sub("", configuration)) or (is_top and not dirty):
        return {ARCHIVAL: f"node: {commit}\nnode-date: {date}\ndescribe-name: {tag}-{distance}-{node}\n"}
    text = version[1] + (version[2] or "")
    if dirty or int(distance):
        text = version[1] if version[2] else re.sub(r"\d+$", lambda last: str(int(last[0]) + 1), version[1])
        day = time.strftime(".d%Y%m%d", time.gmtime()) if dirty else ""
        text += f".dev{distance}" + ("" if "no-local-version" in configuration else f"+{node}{day}")
    name = next(iter(_NAME.findall(configuration)), "unknown")
    return {
        PKG_INFO: f"Metadata-Version: 1.0\nName: {name}\nVersion: {text}\n",
        ARCHIVAL: "ref-names: \n",  # this gives no version, but makes older setuptools-scm include the data files
    }
