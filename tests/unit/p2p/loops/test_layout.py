"""`p2p.loops` contains only loops, each in a module named after its daemon. A feature's loop is in its package."""

from __future__ import annotations

import importlib
import pkgutil

from coordination.daemon_types import DaemonType
from p2p import loops
from p2p.loops.base import Loop


def test_each_module_has_the_loop_of_one_daemon() -> None:
    names = {module.name for module in pkgutil.iter_modules(loops.__path__)} - {"base", "job_loops"}
    assert names - {"access"} <= set(DaemonType)
    for name in names:
        module = importlib.import_module(f"p2p.loops.{name}")
        defined = [value for value in vars(module).values() if getattr(value, "__module__", "") == module.__name__]
        found = sum(isinstance(value, type) and issubclass(value, Loop) for value in defined)
        assert found == (2 if name == "access" else 1), name
