"""Uses the join token, installs the release, and replaces this process with the node's supervisor."""

from __future__ import annotations

import argparse
import contextlib
import json
import math
import os
import secrets
import shutil
import signal
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from config.atomic_files import write_private
from p2p.deploy.join import ProgressPrinter
from p2p.deploy.onhost.protocol import JsonObject, OrderError
from p2p.features.pools.machine import release_cache

DEFAULT_FOLDER = "~/p2p-pool"
PLAN = "config/plan.json"
# GKE mounts the host's NVIDIA driver here, and leaves it to the image to search these directories.
DRIVER_FOLDERS = {"LD_LIBRARY_PATH": "/usr/local/nvidia/lib64", "PATH": "/usr/local/nvidia/bin"}
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
# These would reveal the join command to jobs, or override the node's settings.
_NOT_INHERITED = ("P2P_JOIN_COMMAND", "P2P_NODE_ID", "RINGRIFT_CLUSTER_AUTH_TOKEN", "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE")


def join(name: str, arguments: Sequence[str], wheel: bytes, post: Callable[[JsonObject], JsonObject]) -> str:
    """Returns only after a failure, with its message. `post` sends a body to ``POST /join/pool``.

    The token is used before the installation, because the machine's other users can read it in the process list.
    """
    given, claim = parse_options(arguments), {"name": name, "key": secrets.token_urlsafe(32)}
    for number in STOP_SIGNALS:
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, lambda number, _: sys.exit(128 + number))
    plan = post(claim)
    _set_environment(plan["env"])
    try:
        with contextlib.ExitStack() as on_failure, contextlib.redirect_stdout(ProgressPrinter()):
            folder = _create(_expanded(given.folder or plan["folder"] or DEFAULT_FOLDER) / name)
            on_failure.callback(shutil.rmtree, folder, ignore_errors=True)
            cache = _expanded(plan["cache"]) if plan["cache"] else None
            os.chdir(folder)
            environment = release_cache.environment(wheel, plan["extras"], cache=cache, fallback=folder)
            (folder / "current").symlink_to(environment)
            plan = post(claim)  # the token may have been rotated, or the machine released, during the installation
            write_private(folder / PLAN, json.dumps({**plan, "options": vars(given)}).encode())
            signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)  # until the supervisor handles them
            python = str(environment / "bin/python")
            os.execv(python, [python, "-I", "-m", "p2p.features.pools.machine.supervisor", str(folder)])  # noqa: S606
    except OrderError as error:
        return "\n  ".join(filter(None, [f"error: {name}: {error.sentence}", _for_pools(error.hint)]))
    except OSError as error:
        return f"error: {name}: {error}"


def _set_environment(variables: dict[str, str]) -> None:
    for name in _NOT_INHERITED:
        os.environ.pop(name, None)
    if not os.environ.get("HOME"):  # cloud-init sets none, and a container's user may have none
        home = os.path.expanduser("~")  # noqa: PTH111 - pathlib raises instead
        os.environ["HOME"] = home if home.startswith("/") else "/"
    os.environ.update(variables)
    for name, folder in DRIVER_FOLDERS.items():
        searched = os.environ.get(name, os.defpath if name == "PATH" else "")
        if Path(folder).is_dir() and folder not in searched.split(":"):
            os.environ[name] = f"{searched}:{folder}" if searched else folder


def _expanded(path: str) -> Path:
    expanded = os.path.expanduser(os.path.expandvars(path))  # noqa: PTH111 - pathlib raises instead
    if "$" in expanded and "$" in path:
        raise OrderError(f"the directory {path} names a variable that is not set on this machine")
    return Path(expanded).absolute()


def _create(folder: Path) -> Path:
    """The folder is deleted in the end, so it must be new."""
    try:
        folder.parent.mkdir(parents=True, exist_ok=True)
        folder.mkdir(mode=0o700)
        (folder / "config").mkdir(mode=0o700)
    except OSError as error:
        raise OrderError(f"cannot create {folder}: {error.strerror}", "choose another `dir`") from None
    return folder.resolve()


def _for_pools(hint: str) -> str:
    """Replaces the advice that applies only to ``fleet up``."""
    if "--wheelhouse" in hint:
        return (
            "give pip an index or a folder of wheels with --node-option env.PIP_INDEX_URL=URL or "
            "env.PIP_FIND_LINKS=DIR, or name a Python that has the dependencies with --node-option python=PATH"
        )
    return "" if "reuse_packages" in hint else hint.replace("`dir`", "directory with the node option folder or cache")


def parse_options(arguments: Sequence[str]) -> argparse.Namespace:
    """The options that a provider or a script may append to the join command. Exits with code 2 if one is invalid."""
    return option_parser().parse_args([word.removesuffix("\r") for word in arguments if word != "\r"])


def option_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="JOIN_COMMAND", description="Make this machine a node.", allow_abbrev=False)
    add = parser.add_argument
    add("--foreground", action="store_true", help="run until the node exits, instead of returning once it has joined")
    add("--folder", metavar="DIR", help="directory in which the node creates its own (default: ~/p2p-pool)")
    add("--set", metavar="SETTING=VALUE", type=_setting, action="append", default=[], help="node setting; repeatable")
    add("--cpus", metavar="N", type=_positive(float), help="number of CPUs to offer (default: all)")
    add("--memory-mb", metavar="N", type=_positive(int), help="memory to offer, in MiB (default: all)")
    add("--gpus", metavar="LIST", type=_gpus, help="indexes or UUIDs of the GPUs to offer, or none (default: all)")
    return parser


def _setting(text: str) -> tuple[str, str]:
    key, equals, value = text.partition("=")
    if not equals or not all(key.split(".")):
        raise argparse.ArgumentTypeError(f"{text!r} is not SETTING=VALUE, such as work.max_jobs=4")
    return key, value


def _positive(kind: Callable[[str], float]) -> Callable[[str], float]:
    def number(text: str) -> float:
        if not 0 < (value := kind(text)) < math.inf:
            raise argparse.ArgumentTypeError(f"must be greater than 0, not {text}")
        return value

    return number


def _gpus(text: str) -> list[str]:
    names = [] if text == "none" else [name.strip() for name in text.split(",") if name.strip()]
    for name in names:
        if not (name.isascii() and name.isdigit()) and not name.startswith(("GPU-", "MIG-")):
            raise argparse.ArgumentTypeError(f"{name!r} is neither the index of a GPU nor its UUID")
    return names
