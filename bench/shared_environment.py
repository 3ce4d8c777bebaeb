"""What does one PyTorch environment cost a cluster in downloads, disk space and time?

Thirty jobs run on three nodes, which install from a package index on loopback. Then fresh nodes join one at a time, and
each runs one job. The reference for those is ``uv sync`` from the same index with a cold cache, and the two take turns.
Both are timed until ``import torch`` begins, and until it has finished.

Usage: python -m bench.shared_environment [--torch REQUIREMENT] [--fresh N]
"""

from __future__ import annotations

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import time
from pathlib import Path

import uv

from bench.harness import new_folder, report
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until
from tests.support.servers.package_index import Index

JOBS = 30
PROGRAM = "import time\nstarted = time.time()\nimport torch\nprint(started, time.time())\n"
PROJECT = """[project]
name = "x"
version = "0"
requires-python = "=={python}.*"
dependencies = ["torch", "numpy"]
[tool.uv]
environments = ["sys_platform == 'linux'"]
[[tool.uv.index]]
url = "{url}"
default = true
"""


def disk_mb(*folders: Path) -> float:
    """Counts hard links once, and follows the links in a data folder to where its jobs are stored."""
    places = [*folders, *(link.resolve() for folder in folders for link in folder.glob("*") if link.is_symlink())]
    places += [path.resolve() for folder in folders for path in folder.glob("files/folders")]
    said = subprocess.run(["du", "-ksc", *places], capture_output=True, text=True, check=False).stdout
    return int(said.splitlines()[-1].split()[0]) / 1024


def since(began: float, output: str) -> tuple[float, float]:
    started, imported = map(float, output.split())
    return started - began, imported - began


def with_uv(project: Path, folder: Path) -> tuple[float, float]:
    shutil.copytree(project, folder / "project")
    began, env = time.time(), os.environ | {"UV_CACHE_DIR": str(folder / "cache")}
    subprocess.run([uv.find_uv_bin(), "sync", "-q"], cwd=folder / "project", env=env, check=True)
    return since(began, subprocess.check_output([".venv/bin/python", "train.py"], cwd=folder / "project", text=True))


def submit(via: NodeProcess, project: Path, *flags: str) -> str:
    said = p2pctl("submit", "--working-dir", project, *flags, "--", "uv", "run", "train.py", via=via)
    assert said.code == 0, said.err
    return said.out


def on_fresh_node(cluster: ClusterProcesses, name: str, project: Path) -> tuple[float, float]:
    cluster.make(name, "--peers", cluster["n1"].address).start()
    wait_until(lambda: p2pctl("submit", "--wait", "--node", name, "--no-cwd", "true", via=cluster["n1"]).code == 0)
    os.sync()
    began = time.time()
    return since(began, submit(cluster["n1"], project, "--wait", "--node", name))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--torch", default="torch==2.13.0", help="the requirement for pip to download")
    parser.add_argument("--fresh", type=int, default=3, help="number of fresh nodes")
    options = parser.parse_args()
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    folder = new_folder()
    subprocess.run(
        [sys.executable, "-m", "pip", "download", "-qd", folder / "index", options.torch, "numpy"], check=True
    )
    cluster, project = ClusterProcesses(folder, 3, flags=["--no-populate"], settings={}), folder / "project"
    try:
        with Index(folder / "index") as index:
            project.mkdir()
            (project / "pyproject.toml").write_text(PROJECT.format(python=f"3.{sys.version_info[1]}", url=index.url))
            (project / "train.py").write_text(PROGRAM)
            nodes = cluster.start(voters=3).all
            before = [disk_mb(node.data) for node in nodes]
            arrays = [
                submit(node, project, "--node", node.node_id, "--array", f"1-{JOBS // 3}").strip() for node in nodes
            ]
            assert p2pctl("wait", *arrays, via=nodes[0]).code == 0
            downloads = index.downloads()
            grown = [disk_mb(node.data) - size for node, size in zip(nodes, before, strict=True)]
            pairs = [
                (on_fresh_node(cluster, f"fresh{n}", project), with_uv(project, folder / f"uv{n}"))
                for n in range(options.fresh)
            ]
        venv = folder / "uv0/project/.venv"
        bare_mb = disk_mb(venv)
        subprocess.run([venv / "bin/python", "-m", "compileall", "-qq", "-j0", venv], check=False)
        size_mb = disk_mb(venv)
    finally:
        cluster.destroy()
        shutil.rmtree(folder, ignore_errors=True)
    ours, theirs = ([statistics.median(pair[who][at] for pair in pairs) for at in (0, 1)] for who in (0, 1))
    rows = [
        ("downloads", f"{len(downloads)} files, each at most {max(downloads.values())} time(s)"),
        ("one environment", f"{size_mb:,.0f} MB with all bytecode, {bare_mb:,.0f} MB after uv sync and one import"),
        ("disk growth by node", ", ".join(f"{mb / size_mb:.2f}" for mb in grown) + " environments"),
        *(
            (f"fresh node, until {what}", f"{own:.1f} s, {own / other:.2f} of uv sync ({other:.1f} s)")
            for what, own, other in zip(("the program starts", "torch is imported"), ours, theirs, strict=True)
        ),
    ]
    line = {
        "most_downloads": max(downloads.values()),
        "grown_mb": grown,
        "size_mb": size_mb,
        "ours": ours,
        "uv": theirs,
    }
    report(f"{JOBS} jobs with one environment on three nodes", rows, line)


if __name__ == "__main__":
    main()
