#!/usr/bin/env python3
"""Start a node: ``nohup python scripts/p2p_orchestrator.py >> logs/p2p.log 2>&1 &``.

Over ssh and from cron, ``python`` is the system's. If it cannot import the node, the checkout's ``.venv`` takes over
the process. Every Python must therefore be able to parse this file, including 2.7.
"""

import gc
import os
import sys

ROOT = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))
OWN_PYTHON = os.path.join(ROOT, ".venv", "bin", "python")
SWITCHED = "P2P_SWITCHED_PYTHON"  # set for the second Python, so that a broken .venv cannot start itself for ever

sys.path.insert(0, ROOT)
has_switched = os.environ.pop(SWITCHED, None) is not None
try:
    from p2p.startup.import_path import put_project_first

    put_project_first()
    gc.set_threshold(50000)  # imports create little garbage; `main` sets the threshold for the running node

    from p2p.main import main
except Exception as error:  # an old Python, or an old version of a package, raises more than ImportError
    if __name__ != "__main__":
        raise
    if not has_switched:
        os.environ[SWITCHED] = "1"
        try:
            os.execv(OWN_PYTHON, [OWN_PYTHON] + sys.argv)  # noqa: S606
        except OSError:
            pass  # there is no .venv, or its interpreter is gone
    if sys.version_info < (3, 11):
        problem = "is older than 3.11"
    else:
        problem = "cannot import the node (" + type(error).__name__ + ": " + str(error).partition("\n")[0] + ")"
    setup = os.path.join(ROOT, "scripts", "setup")
    sys.exit("p2p_orchestrator: cannot start: " + sys.executable + " " + problem + "; run " + setup)

if __name__ == "__main__":
    sys.exit(main())
