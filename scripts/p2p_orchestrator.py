#!/usr/bin/env python3
"""Start a node: ``nohup python scripts/p2p_orchestrator.py > logs/p2p.log 2>&1 &``."""

import gc
import os
import sys

sys.path.insert(0, os.path.dirname(os.path.dirname(os.path.realpath(__file__))))  # noqa: PTH120 - pathlib may be theirs

from p2p.startup.import_path import put_project_first

put_project_first()
gc.set_threshold(50_000)  # imports create little garbage; `main` sets the threshold for the running node

from p2p.main import main  # noqa: E402 - now it gets the right modules

if __name__ == "__main__":
    sys.exit(main())
