"""Declares the Hydra launcher ``hydra/launcher=p2p``. The wheel copies this folder to the top of site-packages.

Hydra executes this file in every Hydra program of the environment, so it imports this project only on demand.
"""

from collections.abc import Sequence
from typing import Any

from hydra.core.config_store import ConfigStore
from hydra.plugins.launcher import Launcher
from omegaconf import BooleanNode, DictConfig


class P2PLauncher(Launcher):  # type: ignore[misc]
    """See `p2p.client.integrations.hydra_launcher.Sweep`."""

    def __init__(self, **settings: Any) -> None:
        self._settings = settings

    def setup(self, *, hydra_context: Any, task_function: Any, config: Any) -> None:
        from p2p.client.integrations.hydra_launcher import Sweep

        self._sweep = Sweep(hydra_context, task_function, config, **self._settings)

    def launch(self, job_overrides: Sequence[Sequence[str]], initial_job_idx: int) -> Sequence[Any]:
        return self._sweep.launch(job_overrides, initial_job_idx)


SETTINGS = {
    "_target_": "hydra_plugins.p2p.P2PLauncher",
    "url": None,
    "working_dir": ".",
    "shared_filesystem": BooleanNode(False),
    "fields": DictConfig({}, flags={"struct": False}),  # accepts new keys without a leading "+"
}
ConfigStore.instance().store(group="hydra/launcher", name="p2p", node=SETTINGS, provider="p2p")
