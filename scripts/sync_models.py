#!/usr/bin/env python3
"""Copies the promoted models to every node: ``python scripts/sync_models.py --distribute``.

See docs/runbooks/MODEL_DISTRIBUTION_TROUBLESHOOTING.md.
"""

import os
import sys

ROOT = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))  # noqa: PTH120 - pathlib may be theirs
OWN = os.path.join(ROOT, ".venv")  # noqa: PTH118


def use_own_environment() -> None:
    """Restarts in the checkout's ``.venv``, creating it if necessary, when this Python lacks the project's packages."""
    from importlib.util import find_spec

    has_packages = sys.version_info >= (3, 11) and find_spec("typer") and find_spec("blake3")
    if has_packages or os.path.realpath(sys.prefix) == os.path.realpath(OWN):
        return
    python = os.path.join(OWN, "bin", "python")  # noqa: PTH118
    if not os.path.exists(python):  # noqa: PTH110
        import subprocess

        if subprocess.run([os.path.join(ROOT, "scripts", "setup")], check=False).returncode != 0:  # noqa: PTH118
            sys.exit(2)
    os.execv(python, [python, os.path.realpath(__file__), *sys.argv[1:]])  # noqa: S606


sys.path.insert(0, ROOT)
if __name__ == "__main__":
    use_own_environment()

from p2p.startup.import_path import put_project_first  # noqa: E402 - another Python may have to read the rest

put_project_first()

from p2p.cli.sync_models.command import main  # noqa: E402 - now it gets the right modules

if __name__ == "__main__":
    sys.exit(main())
