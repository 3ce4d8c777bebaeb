"""Campaigns: the long tests that plain `scripts/test` skips, and the paths whose changes trigger each of them.

A test joins a campaign with ``pytest.mark.campaign("name")``. The table in docs/testing.md is generated from here.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterable
from fnmatch import fnmatch
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
GIT = ("git", "-c", "safe.directory=*", "-C", str(ROOT))  # another user may own the checkout
EVERYWHERE = ("pyproject.toml", "tests/conftest.py", "tests/tools/campaigns.py")


class Campaign(NamedTuple):
    adds: str  # what it tests beyond plain scripts/test
    patterns: str  # fnmatch patterns separated by spaces; * also matches slashes

    @property
    def watches(self) -> list[str]:
        return self.patterns.split()


CAMPAIGNS = {
    "simulator": Campaign(
        "The simulator finds every bug planted in the protocol cores, and runs more seeds of whole clusters under "
        "faults.",
        "p2p/raft/replica.py p2p/raft/journal/* p2p/raft/election/* p2p/raft/quorum.py p2p/raft/messages.py "
        "p2p/raft/effects.py p2p/cluster/autopilot*.py p2p/api/server/forward.py coordination/queue/* "
        "coordination/jobs/* coordination/reads/* coordination/leader/* tests/simulation/* tests/seeds/* "
        "tests/support/memory_log.py",
    ),
    "crashes": Campaign(
        "`kill -9` of nodes, runners and leaders at random moments, also during file transfers. Network partitions, "
        "permanently lost voters, and upgrades from both releases.",
        "p2p/runner/* p2p/raft/storage/* p2p/raft/driver.py p2p/raft/log_writer.py p2p/raft/state_applier.py "
        "p2p/node/* p2p/loops/* p2p/worker/agent/* p2p/alerting/detectors/* p2p/files/* p2p/filestore/* "
        "coordination/queue/* coordination/jobs/* coordination/reads/* coordination/leader/* coordination/http/* "
        "tests/cluster/*crash* tests/cluster/test_cluster_* tests/cluster/test_upgrade.py "
        "tests/cluster/test_checkpoint_files.py tests/cluster/test_cli.py tests/cluster/test_cli_jobs.py "
        "tests/cluster/test_old_kernel.py tests/cluster/netns.py tests/conformance/* "
        "tests/unit/p2p/filestore/test_store_kills.py tests/cluster/test_shared_cache.py",
    ),
    "fleet": Campaign(
        "More `p2pctl fleet` scenarios on real SSH servers: failed upgrades, TLS, small disks and systemd.",
        "p2p/deploy/* p2p/background.py p2p/installed.* p2p/runner/__main__.py config/systemd/* "
        "tests/cluster/test_fleet* tests/support/sshd.py tests/support/fleet_cli.py tests/support/systemd.py "
        "p2p/cli/commands/fleet.py p2p/backup/* docs/how-to/backup.md tests/cluster/test_backup.py",
    ),
    "openapi": Campaign(
        "Schemathesis sends valid and invalid requests generated from `/openapi.json`. The long test adds boundary "
        "values and sequences of requests.",
        "p2p/api/*.py coordination/operations.py tests/cluster/*openapi* tests/cluster/schemathesis_hooks.py "
        "tests/cluster/test_api_bad_requests.py",
    ),
    "browser": Campaign(
        "Every dashboard page at every width and colour scheme, also with many nodes and jobs.",
        "p2p/api/dashboard/* tests/browser/*",
    ),
    "faults": Campaign(
        "Each fault in `tests/tools/regressions.py` is reintroduced, and its test must fail.",
        "tests/tools/regressions.py tests/unit/test_regressions.py",
    ),
    "demo": Campaign(
        "The complete demo, the guide to training loops, and a training loop on nodes that are killed.",
        "examples/* scripts/demo docs/how-to/training.md tests/cluster/test_demo.py "
        "tests/cluster/test_training_loop.py tests/cluster/test_docs_pages.py",
    ),
    "runbooks": Campaign(
        "Every section of the runbooks, run as written on nodes that have the fault it describes.",
        "docs/runbooks/* tests/runbook/* p2p/cli/* p2p/api/*.py p2p/loops/* coordination/*",
    ),
    "trackers": Campaign(
        "Jobs that log to TensorBoard and MLflow, installed from PyPI.",
        "p2p/worker/experiment_trackers.py docs/how-to/experiments.md tests/cluster/test_docs_pages.py",
    ),
    "libraries": Campaign(
        "joblib, scikit-learn, Optuna, submitit and Hydra from PyPI, and CPython's executor tests, run on a cluster.",
        "p2p/client/* docs/how-to/python.md docs/how-to/hydra.md docs/how-to/submitit.md "
        "tests/cluster/test_python_page.py tests/cluster/test_hydra.py tests/cluster/test_submitit.py "
        "tests/support/hydra_suite.py tests/support/libraries.py tests/cluster/test_cpython_executor.py "
        "tests/support/cpython_executor_suite.py",
    ),
    "environments": Campaign(
        "A conda environment from conda-forge is built on one node and used at another path on another.",
        "p2p/worker/environments/* tests/unit/p2p/worker/environments/*",
    ),
    "warm_workers": Campaign(
        "An executor's workers grow, exit and yield to other jobs, and lose no call when workers or nodes die. In the "
        "lab: calls reach an outbound-only host and survive its power cut.",
        "p2p/client/* p2p/api/routes/ports.py p2p/api/server/relay.py p2p/cluster/transport/tunnel.py "
        "tests/cluster/test_warm_worker* tests/lab/test_warm_workers.py",
    ),
    "engines": Campaign(
        "Dask and Ray from PyPI run on the nodes of a gang and leave no processes behind.",
        "p2p/engines/* tests/cluster/test_engines.py",
    ),
    "containers": Campaign(
        "Jobs with an image on a private Docker daemon and on Podman. In the lab: a grid, torchrun and a power "
        "cut with an image.",
        "tests/lab/test_image_campaign.py "
        "p2p/runner/containers/* p2p/runner/supervisor.py p2p/worker/containers/* docs/how-to/containers.md "
        "tests/cluster/test_containers.py tests/support/containers.py tests/support/registry.py",
    ),
    "interactive": Campaign(
        "In the lab: shells, ssh, notebooks and services on hosts that accept no connections, or that lose power.",
        "p2p/interactive/* p2p/cli/enter/* tests/lab/test_shells.py tests/lab/test_ssh.py tests/lab/test_notebook.py "
        "tests/cluster/test_shell*.py p2p/worker/agent/idle.py p2p/worker/agent/session_files.py "
        "tests/lab/test_services.py tests/cluster/test_ssh.py tests/cluster/test_job_user.py",
    ),
    "slurm": Campaign(
        "All scripts of the comparison with Slurm. Real Slurm, if installed, reproduces the recorded results.",
        "p2p/slurm/* p2p/steps/* p2p/cli/slurm/* tests/slurm/*",
    ),
    "frameworks": Campaign(
        "In the lab: Lightning, Hugging Face Trainer and a plain PyTorch loop resume after each of 20 power cuts, and "
        "a gang resumes from sharded checkpoints.",
        "p2p/worker/snapshots/* p2p/worker/agent/job_snapshots.py tests/lab/test_power_cuts.py tests/lab/trainers/*",
    ),
    "slurm_clients": Campaign(
        "In the lab: submitit, dask-jobqueue, Parsl, Snakemake, Lightning, accelerate and JAX from PyPI use the Slurm "
        "commands. Job steps survive node restarts, and a power cut requeues the job.",
        "p2p/slurm/* p2p/steps/* tests/lab/test_slurm_clients.py",
    ),
    "experiments": Campaign(
        "In the lab: the best run of a grid is fetched, and early stopping saves steps even if the leader is killed.",
        "coordination/jobs/halving.py p2p/worker/agent/early_stops.py tests/lab/test_experiments.py",
    ),
    "pipelines": Campaign(
        "In the lab: a pipeline passes files between three hosts, and only a changed step runs again.",
        "coordination/leader/binding.py coordination/leader/steps.py coordination/queue/gates.py "
        "p2p/worker/agent/source_trees.py p2p/cli/steps.py tests/lab/test_pipelines.py",
    ),
    "offline": Campaign(
        "In the lab: hosts that cannot reach a server get its URL input from a host that can.",
        "p2p/worker/agent/remote_inputs.py p2p/worker/agent/url_*.py p2p/filestore/tree_cache.py "
        "p2p/filestore/remote_fetch.py coordination/leader/cached_trees.py tests/lab/test_offline_host.py",
    ),
    "churn": Campaign(
        "In the lab: every machine is replaced three times with a spot notice, and three times without.",
        "p2p/cluster/autopilot.py p2p/node/shutdown.py p2p/loops/file_copies.py tests/lab/test_churn.py",
    ),
    "pools": Campaign(
        "Pools start and release machines. The long tests use a real Slurm and a real Kubernetes control plane.",
        "examples/pools/* */*costs.py p2p/metrics/pools.py */dashboard/pools.js */test_dashboard_pools.py "
        "tests/unit/p2p/pools/test_recipes.py "
        "coordination/pools/* p2p/pools/* config/kubernetes/* tests/kubernetes/* tests/slurm/*pool* "
        "p2p/node/lost.py tests/cluster/test_pool*.py tests/simulation/pools/* p2p/deploy/pool_machine/* "
        "p2p/access/join_script.py tests/lab/test_pool_machine.py",
    ),
    "scale": Campaign(
        "Arrays, dependency graphs and queues with thousands of jobs, and longer runs of the property tests.",
        "coordination/* tests/unit/coordination/* tests/cluster/test_dag.py tests/cluster/test_array* "
        "tests/cluster/test_api_arrays.py tests/cluster/test_metrics.py tests/unit/bench/test_placement_trace.py "
        "tests/unit/p2p/cluster/membership/test_simulation.py p2p/worker/snapshots/* tests/unit/p2p/worker/snapshots/*",
    ),
}


def changed_since(commit: str) -> list[str]:
    """Returns the paths that differ between a commit and the working tree."""
    command = [*GIT, "diff", "--name-only", commit]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.splitlines()


def watching(paths: Iterable[str]) -> set[str]:
    """Returns the campaigns that watch any of these paths."""
    paths = list(paths)
    return {
        name
        for name, campaign in CAMPAIGNS.items()
        if any(fnmatch(path, watched) for path in paths for watched in (*campaign.watches, *EVERYWHERE))
    }
