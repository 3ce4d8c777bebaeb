"""Lets programs that have moved be started by the names that they had in a release.

A released node starts programs from its checkout until it is restarted, and a job that runs through an upgrade keeps
the scripts that the old node wrote, such as its ``srun``.

Every import of `p2p` imports this module, so it imports nothing else until a name is looked up.
"""

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec

MOVED = {
    "p2p.deploy.pool_machine.install": "p2p.features.pools.machine.install",
    "p2p.engines.main": "p2p.features.engines.main",
    "p2p.interactive.command": "p2p.features.interactive.in_job.command",
    "p2p.interactive.main": "p2p.features.interactive.in_job.main",
    "p2p.interactive.ssh_server": "p2p.features.interactive.in_job.ssh_server",
    "p2p.metrics.document": "p2p.monitoring.prometheus.document",
    "p2p.slurm.batch": "p2p.features.slurm.in_job.batch",
    "p2p.slurm.srun": "p2p.features.slurm.in_job.srun",
}
_PACKAGES = {name.rpartition(".")[0] for name in MOVED}


def install() -> None:
    sys.meta_path.append(_Finder)


class _Finder:
    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> "ModuleSpec | None":
        if name not in MOVED and name not in _PACKAGES:
            return None
        from importlib import machinery, util

        if name in _PACKAGES:
            return machinery.ModuleSpec(name, None, is_package=True)
        moved = util.find_spec(MOVED[name])
        return moved and util.spec_from_file_location(name, moved.origin)
