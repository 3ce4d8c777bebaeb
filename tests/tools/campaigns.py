"""What `scripts/test` leaves to `scripts/test --all`: long campaigns, and which paths of the project each watches over.

A test belongs to one by ``pytest.mark.campaign("name")``. docs/testing.md shows this table to people.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterable
from fnmatch import fnmatch
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
GIT = ("git", "-c", "safe.directory=*", "-C", str(ROOT))  # whoever owns the checkout
EVERYWHERE = ("pyproject.toml", "tests/conftest.py", "tests/tools/campaigns.py")


class Campaign(NamedTuple):
    adds: str  # to what scripts/test shows without it
    watches: tuple[str, ...]  # paths as fnmatch has them, where * also stands for slashes


CAMPAIGNS = {
    "simulator": Campaign(
        "every bug planted into the protocol cores is found; more seeds of whole clusters under faults",
        (
            *(
                "p2p/raft/replica.py",
                "p2p/raft/journal/*",
                "p2p/raft/election/*",
                "p2p/raft/quorum.py",
                "p2p/raft/messages.py",
                "p2p/raft/effects.py",
            ),
            *("p2p/cluster/autopilot*.py", "p2p/api/server/forward.py", "coordination/queue/*"),
            *("tests/simulation/*", "tests/seeds/*"),
        ),
    ),
    "crashes": Campaign(
        "kill -9 of a node, its runner, its files and a leader at random moments, cut networks, voters that are gone "
        "for good, upgrades from both releases",
        (
            *(
                "p2p/runner/*",
                "p2p/raft/storage/*",
                "p2p/raft/driver.py",
                "p2p/raft/log_writer.py",
                "p2p/raft/state_applier.py",
                "p2p/node/*",
            ),
            *(
                "p2p/loops/*",
                "p2p/files/*",
                "p2p/filestore/*",
                "coordination/queue/*",
                "tests/cluster/*crash*",
            ),
            *("tests/cluster/test_cluster_*", "tests/cluster/test_upgrade.py", "tests/cluster/netns.py"),
        ),
    ),
    "fleet": Campaign(
        "the rest of a fleet's life on hosts behind real ssh servers: upgrades that fail, TLS, small disks, systemd",
        (
            *(
                "p2p/deploy/*",
                "p2p/background.py",
                "p2p/installed.*",
                "p2p/runner/__main__.py",
                "config/systemd/*",
                "tests/cluster/test_fleet*",
            ),
            *("tests/support/sshd.py", "tests/support/fleet_cli.py", "tests/support/systemd.py"),
        ),
    ),
    "openapi": Campaign(
        "schemathesis asks what /openapi.json allows, and much that it does not",
        (
            "p2p/api/*.py",
            "coordination/operations.py",
            "tests/cluster/*openapi*",
            "tests/cluster/schemathesis_hooks.py",
        ),
    ),
    "browser": Campaign(
        "every page of the dashboard in every width and colour scheme, with crowds of nodes and jobs",
        ("p2p/api/dashboard/*", "tests/browser/*"),
    ),
    "faults": Campaign(
        "the faults of `tests/tools/regressions.py` are planted again, one at a time: each is found",
        ("tests/tools/regressions.py", "tests/unit/test_regressions.py"),
    ),
    "demo": Campaign(
        "the demo to its end, and the training loop on machines that die",
        ("examples/*", "scripts/demo", "tests/cluster/test_demo.py", "tests/cluster/test_training_loop.py"),
    ),
    "trackers": Campaign(
        "jobs that log to TensorBoard and MLflow, with packages from PyPI",
        ("p2p/worker/experiment_trackers.py", "docs/how-to/experiments.md", "tests/cluster/test_docs_pages.py"),
    ),
    "libraries": Campaign(
        "joblib, scikit-learn, Optuna, submitit and Hydra from PyPI, and CPython's executor tests, run on the cluster",
        (
            *("p2p/client/*", "docs/how-to/python.md", "docs/how-to/hydra.md", "docs/how-to/submitit.md"),
            *("tests/cluster/test_python_page.py", "tests/cluster/test_hydra.py", "tests/cluster/test_submitit.py"),
            *("tests/support/hydra_suite.py", "tests/support/libraries.py"),
            *("tests/cluster/test_cpython_executor.py", "tests/support/cpython_executor_suite.py"),
        ),
    ),
    "engines": Campaign(
        "Dask and Ray run on the nodes of a gang, and nothing is left of them, with packages from PyPI",
        ("p2p/engines/*", "tests/cluster/test_engines.py"),
    ),
    "frameworks": Campaign(
        "in the lab, Lightning, Hugging Face Trainer and a plain PyTorch loop resume after each of 20 power cuts",
        (
            "p2p/worker/snapshots/*",
            "p2p/worker/agent/job_snapshots.py",
            "tests/lab/test_power_cuts.py",
            "tests/lab/trainers/*",
        ),
    ),
    "churn": Campaign(
        "in the lab, every machine is replaced three times over with a spot notice, and three times without",
        ("p2p/cluster/autopilot.py", "p2p/node/shutdown.py", "p2p/loops/file_copies.py", "tests/lab/test_churn.py"),
    ),
    "scale": Campaign(
        "arrays, graphs and queues of thousands of jobs; long runs of the property tests",
        ("coordination/*", "tests/unit/coordination/*", "tests/cluster/test_dag.py", "tests/cluster/test_array*"),
    ),
}


def changed_since(commit: str) -> list[str]:
    """The paths that differ between a commit and the files here."""
    asked = [*GIT, "diff", "--name-only", commit]
    return subprocess.run(asked, check=True, capture_output=True, text=True).stdout.splitlines()


def watching(paths: Iterable[str]) -> set[str]:
    """The campaigns that watch over one of these paths."""
    paths = list(paths)
    return {
        name
        for name, campaign in CAMPAIGNS.items()
        if any(fnmatch(path, watched) for path in paths for watched in (*campaign.watches, *EVERYWHERE))
    }
