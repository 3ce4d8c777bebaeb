"""Runs this package from an in-memory archive.

This module is executed first, so it imports nothing from the package at the top level. zipimport would need the archive
on disk, which may be full, and where concurrent commands could overwrite it.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType
from zipfile import ZipFile


class ArchiveImporter:
    """Implements MetaPathFinder and Loader without importing importlib.abc, which would slow down every request."""

    def __init__(self, archive: ZipFile) -> None:
        self._sources = {name: archive.read(name) for name in archive.namelist()}

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        module = name.replace(".", "/")
        for file, is_package in ((f"{module}/__init__.py", True), (f"{module}.py", False)):
            if file in self._sources:
                return ModuleSpec(name, self, origin=file, is_package=is_package)  # type: ignore[arg-type]
        return None

    def create_module(self, spec: ModuleSpec) -> None:
        return None  # use the default module

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None and module.__spec__.origin is not None
        file = module.__spec__.origin
        exec(compile(self._sources[file], file, "exec"), module.__dict__)  # noqa: S102 - that is what importing is


def run(archive: ZipFile) -> int:
    """Serves the requests on standard input and returns the exit code."""
    sys.meta_path.insert(0, ArchiveImporter(archive))
    from p2p.deploy.onhost.program import main

    return main()
