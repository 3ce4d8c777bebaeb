"""The installed package ``p2porchestrator``, which contains the whole project. ``p2p_orchestrator.pth`` imports it.

Many projects have packages named ``config``, ``scripts``, ``examples`` and ``app``, as we do. Ours are in this folder
so that they hide none of those: our programs look here first, and other programs look here last.

Every Python process of the environment imports this module at startup, so it must be fast. The folder is not named
``p2p_orchestrator``, because ``pkill -f p2p_orchestrator`` would then kill other programs that run from it. In a job,
this module also stops pip from changing the node's environment.
"""

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec

# Our packages, each with those that can also be imported as its subpackages (`config.aliases`).
PACKAGES: dict[str, tuple[str, ...]] = {
    **{"p2p": (), "coordination": (), "config": (), "examples": ()},
    **{"scripts": ("p2p",), "app": ("coordination", "p2p", "config")},
}
_HERE = os.path.dirname(__file__)
_REUSED = f"{os.path.dirname(_HERE)}/p2p_reused_packages.pth"
_NODE_PREFIX = "P2P_NODE_PREFIX"
_PIP_ELSEWHERE = ("--target", "-t", "--prefix", "--root", "--python", "--dry-run", "--help", "-h")
_IS_WHOLE = os.path.exists(f"{_HERE}/p2p")  # `pip install -e` leaves the project where it is, at the end of `sys.path`


def main() -> int:
    """The command ``p2pctl``."""
    if _IS_WHOLE:
        sys.path.insert(0, _HERE)
    from p2p.p2pctl import main as p2pctl

    return p2pctl()


def find_last() -> None:
    """Lets this process import our modules, after all others of the same name. Python may call this twice.

    In an environment that `p2pctl fleet` has made for this project alone, our modules come first: with
    ``reuse_packages`` it also sees the packages of another Python, which may contain another version
    (`p2p.deploy.onhost`)."""
    _guard_node()
    if _IS_WHOLE and os.path.exists(_REUSED):
        sys.path.insert(0, _HERE)
    elif _IS_WHOLE and _Last not in sys.meta_path:
        sys.meta_path.append(_Last)


def _guard_node() -> None:
    """Exits if this process is a job's pip that is about to change the node's environment. The node names its
    environment in `_NODE_PREFIX`; `p2p.worker.uv_guard` does the same for uv."""
    prefix = os.environ.get(_NODE_PREFIX)
    if prefix and _is_pip_install() and os.path.realpath(prefix) == os.path.realpath(sys.prefix):
        sys.stderr.write(
            f"p2p: this pip command would change the Python environment that the node runs in ({prefix}).\n"
            "Give the job its own: p2pctl submit --working-dir . --setup 'uv pip install -r requirements.txt' -- ...\n"
            f"To change the node's environment on purpose, run: env -u {_NODE_PREFIX} pip ...\n"
        )
        sys.stderr.flush()
        os._exit(2)  # Python reports SystemExit during its start as a fatal error


def _is_pip_install() -> bool:
    """Whether this process is pip, and installs into or uninstalls from the environment of its interpreter."""
    program, *words = sys.argv or [""]
    if program == "-m":
        program = sys.orig_argv[-len(sys.argv)].removeprefix("-m")
    if os.path.basename(program).rstrip("0123456789.") != "pip":
        return False
    options = {word.partition("=")[0] for word in words}
    return not options.isdisjoint(("install", "uninstall")) and options.isdisjoint(_PIP_ELSEWHERE)


class _Last:
    """The last import finder. An entry at the end of ``sys.path`` would not work: our packages would hide a namespace
    package, such as a user's ``scripts`` folder without ``__init__.py``, even if that came first."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> "ModuleSpec | None":
        first, *others = name.split(".")
        if first not in PACKAGES:
            return None
        from importlib.machinery import PathFinder

        spec = PathFinder.find_spec(name, [os.path.join(_HERE, *name.split(".")[:-1])])
        if spec is not None and spec.loader is not None:  # otherwise it is a folder without a package
            return spec
        if len(others) == 1 and others[0] in PACKAGES[first]:
            from config.aliases import AliasFinder

            sys.meta_path.insert(0, alias := AliasFinder(first, others))
            return alias.find_spec(name)
        return None
