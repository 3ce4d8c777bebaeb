"""Makes a module importable under two names. `app` and `scripts` use this for the documented legacy import paths.

``app.coordination…`` and ``scripts.p2p.loops…`` must be *the same objects* as ``coordination…`` and ``p2p.loops…``. A
copy would have its own singletons, and would report the wrong state to a runbook.
"""

from __future__ import annotations

import importlib
import importlib.util
import sys
from collections.abc import Sequence
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType


class _SameModule(Loader):
    """Loads an alias by returning the real module."""

    def __init__(self, real: str) -> None:
        self._real = real

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        module = importlib.import_module(self._real)
        self._own_spec, self._own_loader = module.__spec__, module.__loader__
        return module

    def exec_module(self, module: ModuleType) -> None:
        # The import system has just written the alias's spec over the module's own; put it back.
        module.__spec__, module.__loader__ = self._own_spec, self._own_loader


class AliasFinder(MetaPathFinder):
    """Finds ``<prefix>.<name>…`` as ``<name>…`` for the given top-level packages."""

    def __init__(self, prefix: str, packages: Sequence[str]) -> None:
        self._prefix, self._packages = f"{prefix}.", tuple(packages)

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if not fullname.startswith(self._prefix):
            return None
        real = fullname[len(self._prefix) :]
        if real.partition(".")[0] not in self._packages or importlib.util.find_spec(real) is None:
            return None
        return ModuleSpec(fullname, _SameModule(real), is_package=True)


def install(prefix: str, packages: Sequence[str]) -> None:
    """Makes ``<prefix>.<package>`` another name of ``<package>``, submodules included. A second call does nothing."""
    if not any(isinstance(f, AliasFinder) and f._prefix == f"{prefix}." for f in sys.meta_path):
        sys.meta_path.insert(0, AliasFinder(prefix, packages))
