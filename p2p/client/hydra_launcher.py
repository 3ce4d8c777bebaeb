"""Importing this module registers ``hydra/launcher=p2p`` where the installed plugin is missing or shadowed."""

import sys
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from types import ModuleType

from hydra.core.plugins import Plugins

from p2p.client.integrations.hydra_launcher import run as _run

__all__ = ["P2PLauncher", "Settings", "_run"]  # stored pickles of jobs and results use these names


@dataclass
class Settings: ...


_plugins = Plugins.instance()  # imports the package `hydra_plugins`, if there is one
_package = sys.modules.setdefault("hydra_plugins", ModuleType("hydra_plugins"))
_package.__path__ = [*getattr(_package, "__path__", ()), str(Path(__file__).parent / "integrations/hydra_plugins")]
P2PLauncher = import_module("hydra_plugins.p2p").P2PLauncher
_plugins.register(P2PLauncher)
