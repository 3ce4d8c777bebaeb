"""Prepares a node, and the commands and environments of its jobs, for running jobs as another user
(`p2p.system.job_user`)."""

from __future__ import annotations

import os
import re
import stat
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import pydantic

from p2p.system.job_user import JobUser, UnusableJobUser, acting
from p2p.worker import user_launcher
from p2p.worker.machine.job_environment import GUARDS, ROOT, UV_CACHE

# These variables describe the session of the node's user, or name its folders.
_OF_ROOT = re.compile(r"(XDG_|SUDO_|SSH_)|(MAIL|DBUS_SESSION_BUS_ADDRESS|KRB5CCNAME)$")


def check_installation(user: JobUser) -> None:
    """Raises Unusable unless the user can run this project's commands, such as ``p2pctl``. Blocks."""
    for path in (os.path.realpath(sys.executable), sys.prefix, ROOT / "p2p", Path(pydantic.__file__).parent):
        if not user.can_reach(path):
            raise UnusableJobUser(
                f"this user cannot read {path}, so jobs could not run p2pctl or function calls; install the node and "
                "its Python in a directory that every user can read, such as /opt/p2p"
            )


def close_data_dir(data_dir: Path) -> None:
    """Makes the node's files private, including future ones. Private directories are not enough, because a link to
    ``/proc/self/fd`` leads to the node's open files directly. Blocks."""
    os.umask(0o077)
    data_dir.chmod(0o700)
    for path in (*data_dir.glob("*"), *data_dir.glob("*/*")):
        with suppress(FileNotFoundError):
            mode = path.lstat().st_mode
            if stat.S_ISREG(mode) and not path.parent.is_symlink() and path.parent.name not in ("bin", GUARDS):
                path.chmod(stat.S_IMODE(mode) & 0o700)


def settle(user: JobUser, storage: Path, folders: Sequence[Path]) -> JobUser:
    """Lets the user pass through `folders`, and gives it a uv cache in `storage`. Returns the user with a home, which
    is in `storage` if the account owns none. Raises Unusable and OSError. Blocks."""
    for folder in folders:
        folder.mkdir(exist_ok=True)
        folder.chmod(0o711)
        if not user.can_reach(folder.resolve()):
            raise UnusableJobUser(f"this user cannot enter {folder.resolve()}; make its parents searchable (chmod o+x)")
    user.make_folder(uv_cache(user, storage))
    with suppress(OSError), acting(user):
        if Path(user.home).stat().st_uid == user.uid:
            return user
    user.make_folder(home := storage / f"home-{user.uid}")
    return user._replace(home=str(home))


def uv_cache(user: JobUser, storage: Path) -> Path:
    """Root's cache is not handed over, because its files are hard links into environments that root uses."""
    return storage / f"uv-cache-{user.uid}"


def environment(user: JobUser, commands: Path | None, env: Mapping[str, str]) -> dict[str, str]:
    """Adapts the environment that jobs share to the user. `commands` is the folder of commands in the storage."""
    kept = {name: value for name, value in env.items() if not _OF_ROOT.match(name)}
    if commands is not None and kept["UV_CACHE_DIR"] == str(commands.parent / UV_CACHE):
        kept["UV_CACHE_DIR"] = str(uv_cache(user, commands.parent))
    return kept | {"HOME": user.home, "USER": user.name, "LOGNAME": user.name, "SHELL": user.shell}


def command_line(user: JobUser, folders: Sequence[str], cwd: str, command: Sequence[str]) -> list[str]:
    """The command that gives `folders` to the user, and executes `command` in `cwd` as that user. Its environment must
    be `disguised`."""
    ids = ",".join(map(str, (user.uid, user.gid, *user.groups)))
    return [sys.executable, "-I", "-S", user_launcher.__file__, ids, "\n".join(folders), cwd, *command]


def disguised(env: Mapping[str, str]) -> dict[str, str]:
    """Renames the variables so that they do not affect root's processes. The node's own ``P2P_`` variables stay,
    because the runner recognizes a job's processes by them. The node's Python may need its library path."""
    own = {name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ}
    return own | {name if name.startswith("P2P_") else user_launcher.PREFIX + name: text for name, text in env.items()}
