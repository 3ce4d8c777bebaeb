"""Lets the tasks of a Dask or Ray worker use paths that the driver named on another host.

The user's Python imports this file at startup, so it imports nothing of this project and must run on older Pythons.
`p2p.features.engines.driver_paths` passes it pairs of directories: the driver's, and this member's own. It changes
three things:

- Python's file functions replace the driver's directory at the start of a path with the member's.
- Creating a file in the member's directories also creates its parents, which the driver made only on its own host.
- Ray Data's file writers, which bypass Python's file functions, get the same treatment when they arrive in a worker.
"""

from __future__ import annotations

import builtins
import functools
import importlib.machinery
import importlib.util
import io
import json
import os
import sys
from typing import Any

VARIABLE = "P2P_ENGINE_PATHS"
RAY_WRITERS = "ray.data.datasource.file_datasink"
ONE_PATH = ("open", "mkdir", "stat", "lstat", "access", "listdir", "scandir", "remove", "unlink", "rmdir", "chmod",
            "utime", "truncate", "readlink", "chdir", "statvfs", "listxattr", "getxattr", "setxattr")  # fmt: skip
TWO_PATHS = ("rename", "replace", "link", "symlink")
NOTICE = (
    "p2p-engine: tasks write {} on this node. `p2pctl fetch` merges the outputs of all nodes, but the driver and the "
    "tasks on other nodes cannot read these files.\n"
)


class Paths:
    """`pairs` has the driver's directories and the member's."""

    def __init__(self, pairs: list[list[str]]) -> None:
        self._pairs = [(theirs + "/", own + "/") for theirs, own in pairs]
        self._own = tuple(own for _, own in self._pairs)
        self._has_notified = False

    def translated(self, path: Any) -> Any:
        if not isinstance(path, (str, bytes, os.PathLike)):
            return path
        given = os.fspath(path)
        text = os.fsdecode(given) + "/"
        for theirs, own in self._pairs:
            if text.startswith(own):
                break
            if text.startswith(theirs):
                text = (own + text[len(theirs) :])[:-1]
                return os.fsencode(text) if isinstance(given, bytes) else text
        return path

    def make_parents(self, path: Any) -> None:
        """Creates the missing parents of a path in the member's directories."""
        parent = os.path.dirname(os.path.abspath(os.fsdecode(path)))  # noqa: PTH100, PTH120
        if (parent + "/").startswith(self._own) and not os.path.isdir(parent):  # noqa: PTH112
            os.makedirs(parent, exist_ok=True)  # noqa: PTH103
            self.notify(parent)

    def notify(self, path: Any) -> None:
        """Warns once, because a driver that lists the directory finds only a part of its files."""
        if not self._has_notified:
            self._has_notified = True
            sys.stderr.write(NOTICE.format(os.fsdecode(path)))


class Translating:
    """Replaces a built-in function. Unlike a Python function, an object does not bind when a class stores it."""

    def __init__(self, module: Any, name: str, paths: Paths, count: int) -> None:
        self._original, self._reference = getattr(module, name), f"{module.__name__}:{name}"
        self._paths, self._count = paths, count
        functools.update_wrapper(self, self._original)

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        given = arguments
        arguments = (*map(self._paths.translated, given[: self._count]), *given[self._count :])
        if not self._creates_file(arguments, named):
            return self._original(*arguments, **named)
        if arguments[0] is not given[0]:
            self._paths.notify(arguments[0])
        try:
            return self._original(*arguments, **named)
        except FileNotFoundError:
            self._paths.make_parents(arguments[0])
        return self._original(*arguments, **named)

    def _creates_file(self, arguments: tuple[Any, ...], named: dict[str, Any]) -> bool:
        if not self._reference.endswith(":open") or not arguments or named.get("dir_fd") is not None:
            return False
        mode = arguments[1] if len(arguments) > 1 else named.get("flags", named.get("mode", "r"))
        return bool(mode & os.O_CREAT) if isinstance(mode, int) else any(letter in str(mode) for letter in "wax")

    def __reduce__(self) -> tuple[Any, ...]:
        """A process that receives this object gets its own function of the same name."""
        import pkgutil

        return pkgutil.resolve_name, (self._reference,)


class RayWriters:
    """An import hook for the base class of Ray Data's file writers."""

    def __init__(self, paths: Paths) -> None:
        self._paths = paths

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        spec: Any = importlib.machinery.PathFinder.find_spec(name, path) if name == RAY_WRITERS else None
        if spec is not None:
            spec.loader.exec_module = functools.partial(self._load, spec.loader.exec_module)
        return spec

    def _load(self, load: Any, module: Any) -> None:
        load(module)
        writer = getattr(module, "_FileDatasink", None)
        if writer is not None and not hasattr(writer, "__setstate__"):
            writer.__setstate__ = lambda sink, state: sink.__dict__.update(self._localized(state))

    def _localized(self, state: dict[str, Any]) -> dict[str, Any]:
        scheme, is_url, _ = str(state.get("unresolved_path")).partition("://")
        if not isinstance(state.get("path"), str) or (is_url and scheme != "file"):
            return state
        path = self._paths.translated(state["path"])
        self._paths.make_parents(f"{path}/part")
        if path != state["path"]:
            self._paths.notify(path)
        return {**state, "path": path}


def install(paths: Paths) -> None:
    for name in (*ONE_PATH, *TWO_PATHS):
        original, replacement = getattr(os, name), Translating(os, name, paths, 2 if name in TWO_PATHS else 1)
        setattr(os, name, replacement)
        for supported in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks, os.supports_effective_ids):
            if original in supported:
                supported.add(replacement)
    builtins.open = io.open = Translating(io, "open", paths, 1)
    sys.meta_path.insert(0, RayWriters(paths))


def run_hidden_module() -> None:
    """Runs the ``sitecustomize`` that this file hides, if the user's Python has one."""
    here = os.path.dirname(__file__)  # noqa: PTH120
    spec = importlib.machinery.PathFinder.find_spec(__name__, [folder for folder in sys.path if folder != here])
    if spec is not None and spec.loader is not None:
        spec.loader.exec_module(importlib.util.module_from_spec(spec))


if __name__ == "sitecustomize":
    if VARIABLE in os.environ:
        install(Paths(json.loads(os.environ[VARIABLE])))
    run_hidden_module()
