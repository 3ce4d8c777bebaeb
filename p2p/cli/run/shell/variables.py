"""Decides which variables of the user's shell a job gets. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import NamedTuple

from config import credentials
from coordination.jobs.limits import ENV_NAME, RESERVED_ENV

# These describe the machine or the session, or the job gets values of its own.
_OF_MACHINE = re.compile(
    r"_|PATH|HOME|(OLD)?PWD|USER(NAME|PROFILE)?|LOGNAME|[EP]?[UG]ID|SHELL|SHLVL|HOST(NAME|TYPE)?|LANG(UAGE)?|TZ|TMPDIR"
    r"|(COLOR)?TERM|COLUMNS|LINES|(WAYLAND_)?DISPLAY|EDITOR|VISUAL|PAGER|BROWSER|MAIL|PS\d|(LOCAL)?APPDATA|OS(TYPE)?|CI"
    r"|SYSTEMROOT|WINDIR|COMSPEC|PATHEXT|PROGRAM(FILES|DATA)|HOME(DRIVE|PATH)|COMPUTERNAME|NUMBER_OF_PROCESSORS"
    r"|(NO|FORCE)_COLOR|LS_COLORS|TMUX(_PANE)?|STY|MAKE(FLAGS|LEVEL)|MFLAGS|VIRTUAL_ENV(_PROMPT)?|(HTTPS?|NO|ALL)_PROXY"
    r"|((DY)?LD_)?LIBRARY_PATH|LD_PRELOAD|(C|MAN|INFO|GO|CLASS|MODULE|PKG_CONFIG_|CMAKE_PREFIX_)PATH"
    r"|PYTHON(PATH|HOME|UNBUFFERED|STARTUP)|(CUDA|ROCM|JAVA|CARGO|RUSTUP|HF|TORCH)_(HOME|PATH|ROOT)"
    r"|(HF_\w+|HUGGINGFACE_HUB|TRANSFORMERS|TRITON)_CACHE(_DIR)?|\w+_CA_BUNDLE|SSL_CERT_(FILE|DIR)"
    r"|\w+_VISIBLE_DEVICES|(OMP|MKL|OPENBLAS|NUMEXPR)_NUM_THREADS|\w+_SOCKET_IFNAME"
    r"|(LOCAL_|NODE_|GROUP_)?RANK|(LOCAL_)?WORLD_SIZE|MASTER_(ADDR|PORT)"
    r"|(LC|XDG|SSH|TERM|_?CONDA|MAMBA|PYENV|NVM|P2P(CTL)?|SLURM|PBS|OMPI|BASH|ZSH|DBUS|WSL|VSCODE|HOMEBREW|PIP|UV|NVIDIA|GITHUB"
    r"|RUNNER|KUBERNETES|PROCESSOR)_\w+",
    re.IGNORECASE,
)
# A job's own launcher sets some of them, and a program may use the same name for a setting: TEMP=0.7, RANK=8.
_ALSO_SETTINGS = frozenset({"TEMP", "TMP", "RANK"})
_SHORT_WORD = re.compile(r"(?!.*[A-Za-z0-9]{16})[\w.,+-]{0,24}")


class ShellVariables(NamedTuple):
    """The names of those that the code reads, without those that stay behind unmentioned."""

    passed: list[str]
    undecided: list[str]
    credentials: list[str]


def classify(
    shell: Mapping[str, str], mentioned: Collection[str], given: Collection[str], answers: Mapping[str, bool]
) -> ShellVariables:
    """`given` are those that the job has already. An answer counts even if the code does not mention its variable."""
    found = ShellVariables([], [], [])
    prefixes = tuple(name for name in mentioned if name.endswith("_") and name.strip("_"))
    for name, value in sorted(shell.items()):
        if name in given or not ENV_NAME.match(name) or RESERVED_ENV.match(name):
            continue
        is_read = (name in mentioned or name.startswith(prefixes)) and not _is_of_machine(name, shell)
        if not answers.get(name, is_read):
            continue
        if credentials.is_credential(name, value):  # the answer may be about an older value, or another user's
            found.credentials.append(name)
        else:
            (found.passed if name in answers or is_plain(name, value) else found.undecided).append(name)
    return found


def is_plain(name: str, value: str) -> bool:
    """Whether the value is a number or a short word that anyone may see."""
    if credentials.SUSPECT_NAME.search(name):
        return value.lower() in ("", "0", "1", "true", "false")
    return bool(_SHORT_WORD.fullmatch(value) or credentials.NUMBER.fullmatch(value))


def _is_of_machine(name: str, shell: Mapping[str, str]) -> bool:
    if name in _ALSO_SETTINGS:
        return not credentials.NUMBER.fullmatch(shell[name]) or "WORLD_SIZE" in shell
    return _OF_MACHINE.fullmatch(name) is not None
