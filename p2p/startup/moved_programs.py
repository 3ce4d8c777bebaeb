"""Lets the installer of a pool's machine be imported by the name that a node of the previous release uses.

The join script comes from a node, and the wheel from which it imports the installer may be of this release.

Every import of `p2p` imports this module, so it imports nothing else until a name is looked up.
"""

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec

MOVED = {
    "p2p.deploy.pool_machine.install": "p2p.features.pools.machine.install",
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
