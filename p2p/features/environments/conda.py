"""The script that installs a conda environment, from any of the files that conda, mamba and conda-lock write.

The installer gets a copy in a form that all three installers read alike: an environment file or a list of URLs."""

from __future__ import annotations

import platform
import posixpath
import re
import shlex
from contextlib import suppress
from functools import lru_cache
from typing import Any, NamedTuple

import yaml

from config import documents
from coordination.job_warnings import first_of
from coordination.jobs.values import project_tools
from coordination.jobs.values.project_tools import CONDA_LOCK, CONDA_PLATFORM, EXPLICIT, ProjectFileReader
from p2p.features.environments import activation
from p2p.features.environments.result import warn
from p2p.worker.machine.job_environment import VENV

CONDARC = ".condarc"
PLATFORM = "linux-" + platform.machine().replace("x86_64", "64")
_PREFIX = f'--prefix "$PWD/{VENV}"'
# pip would skip a package that the node's user has, and other nodes would lack it.
_START = """\
conda=$(command -v micromamba || command -v mamba || command -v conda) || {
  echo "this node has no micromamba, mamba or conda in its PATH" >&2; exit 127
}
install() { PYTHONNOUSERSITE=1 PIP_REQUIRE_VIRTUALENV=0 "$conda" "$@"; }
"""
_ABOUT_CHANNELS = (  # the other settings describe the submitter's machine
    "channels", "channel_alias", "channel_priority", "custom_channels", "custom_multichannels", "default_channels",
)  # fmt: skip
_PINNED_BUILD = re.compile(r"^(\s*-\s+[\w.:/-]+==?[^=\s]+)=[^=\s]+[ \t]*$", re.MULTILINE)
_PINNED_NAME = re.compile(r"^[ \t]*-\s+(?:\S+::)?([\w.-]+)=.*\n?", re.MULTILINE)
_OF_LINUX = re.compile(r"_libgcc_mutex|libgcc(-ng)?|ld_impl_linux-.*")
_OF_OTHER_SYSTEMS = re.compile(
    r"vc|vc14_runtime|vcomp14|vs20\d\d_runtime|ucrt|m2w64-.*|m2-.*|msys2-.*|libwinpthread|win_inet_pton|wincertstore"
    r"|pywin32.*|pywinpty|winpty|icc_rt|(console|powershell)_shortcut.*|libcxx|libgfortran|appnope|pyobjc.*|python\.app"
)
_ALSO_ON_LINUX = {"libcxx", "libgfortran"}
_OTHER_PREFIX = re.compile(r"^prefix:\s*[\"']?([A-Za-z]:|/Users/|/opt/homebrew/)", re.MULTILINE)


class UnusableCondaFile(Exception):
    """The message completes the name of the file."""


class CondaScript(NamedTuple):
    script: str
    files: dict[str, str]  # see `Recipe.files`


def installation(files: ProjectFileReader, path: str) -> CondaScript:
    """Raises Unusable."""
    text = files.text(path)
    if CONDA_LOCK.search(text):
        steps = _of_lock(path, text)
    elif EXPLICIT.search(text):
        steps = _of_urls(text)
    else:
        steps = _of_specs(path, text if path.lower().endswith((".yml", ".yaml")) else _as_yaml(text))
    script, written = _START, dict(steps.files)
    if settings := project_tools.nearest(files, posixpath.dirname(path), CONDARC):
        chosen = {key: value for key, value in _load(files.text(settings)).items() if key in _ABOUT_CHANNELS}
        written["condarc.yml"] = yaml.safe_dump(chosen)
        script += 'export CONDARC="${CONDARC:-$P2P_BUILD_DIR/condarc.yml}"\n'
    script += f"{steps.script}\n{warn_if_empty(VENV, f'{path} lists no packages, so the job has none')}\n"
    return CondaScript(script + activation.recording(f'"$conda" run {_PREFIX}'), written)


def warn_if_empty(prefix: str, text: str) -> str:
    return f'ls "{prefix}"/conda-meta/*.json > /dev/null 2>&1 || {warn(text)}'


def _of_specs(path: str, text: str) -> CondaScript:
    """The copy is beside the original, because the paths in its pip section are relative to the file."""
    copy = shlex.quote("./" + posixpath.join(posixpath.dirname(path), ".p2p-environment.yml"))

    def create(name: str) -> str:
        return f'cp "$P2P_BUILD_DIR/{name}" {copy} && install env create --yes {_PREFIX} --file {copy}'

    portable, dropped = _without_other_system(text)
    if portable == text:
        return CondaScript(f"{create('exact.yml')} || exit\nrm {copy}", {"exact.yml": text})
    warning = (
        f"{path} was exported on Windows or macOS, so the job has other builds of the same versions"
        f"{f', and lacks {first_of(dropped)}' if dropped else ''}. To choose the builds, export it on Linux"
    )
    again = f"{warn(warning)} && rm -rf {VENV} && {create('portable.yml')}"
    script = f"{create('exact.yml')} || {{ {again}; }} || exit\nrm {copy}"
    return CondaScript(script, {"exact.yml": text, "portable.yml": portable})


def _without_other_system(text: str) -> tuple[str, list[str]]:
    """An export from Windows or macOS without its builds and its system's packages, and the names of those."""
    names = _PINNED_NAME.findall(text)
    dropped = list(filter(_OF_OTHER_SYSTEMS.fullmatch, names))
    is_foreign = set(dropped) - _ALSO_ON_LINUX or {"libcxx", "ncurses"} <= set(names) or _OTHER_PREFIX.search(text)
    if not is_foreign or any(map(_OF_LINUX.fullmatch, names)):
        return text, []
    kept = _PINNED_NAME.sub(lambda line: "" if line[1] in dropped else line[0], text)
    return _PINNED_BUILD.sub(r"\1", kept), dropped


def _as_yaml(text: str) -> str:
    """Converts the output of ``conda list --export``, in which pip's packages have the build pypi_0."""
    lines = list(filter(None, (line.partition("#")[0].strip() for line in text.splitlines())))
    from_pip = [line.removesuffix("=pypi_0").replace("=", "==") for line in lines if line.endswith("=pypi_0")]
    specs = [line for line in lines if not line.endswith("=pypi_0")]
    return yaml.safe_dump({"dependencies": [*specs, *([{"pip": from_pip}] if from_pip else [])]})


def _of_urls(text: str) -> CondaScript:
    """The installers accept the packages of any platform here. conda-lock lists pip's packages in comments."""
    if others := set(CONDA_PLATFORM.findall(text)) - {PLATFORM}:
        raise UnusableCondaFile(
            f"has packages for {min(others)}, and this node is {PLATFORM}; write it for that platform"
        )
    script = f'install create --yes {_PREFIX} --file "$P2P_BUILD_DIR/urls.txt"'
    if from_pip := re.findall(r"^# pip (\S+ @ .*)", text, re.MULTILINE):
        script += f'\ninstall run {_PREFIX} python -m pip install --no-deps -r "$P2P_BUILD_DIR/pip.txt"'
    return CondaScript(script, {"urls.txt": text, "pip.txt": "\n".join(from_pip)})


@lru_cache(4)  # parsing takes up to a second, and every job needs the result
def _of_lock(path: str, text: str) -> CondaScript:
    """conda would create an empty environment from this file, and so would mamba if it lacks the platform."""
    try:
        packages = [package for package in _load(text)["package"] if package["platform"] == PLATFORM]
        lines = [_url_line(package) for package in packages if package.get("category", "main") == "main"]
        others = sorted({str(package.get("category", "main")) for package in packages} - {"main"})
    except (KeyError, TypeError, AttributeError):
        raise UnusableCondaFile("is not a lock file of conda-lock") from None
    if not lines:
        raise UnusableCondaFile(f"has no packages for this node's platform; run `conda-lock --platform {PLATFORM}`")
    steps = _of_urls("\n".join(["@EXPLICIT", *dict.fromkeys(lines), ""]))
    if not others:
        return steps
    warning = f"only the category main of {path} is installed, not {first_of(others)}. For those, name a file that "
    return steps._replace(script=f"{warn(warning + '`conda-lock render` writes')}\n{steps.script}")


def _url_line(package: dict[str, Any]) -> str:
    url, hashes = package["url"], package.get("hash") or {}
    if package["manager"] == "conda":
        return f"{url}#{hashes['md5']}" if hashes.get("md5") else str(url)
    is_file = hashes.get("sha256") and "#" not in url and not url.startswith("git+")
    return f"# pip {package['name']} @ {url}" + (f"#sha256={hashes['sha256']}" if is_file else "")


def _load(text: str) -> dict[str, Any]:
    with suppress(documents.Unreadable):
        if isinstance(document := documents.parse_standard(text), dict):
            return document
    return {}
