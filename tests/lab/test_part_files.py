"""Dask and Ray write part files to paths that the driver named, on hosts with other users and other data folders."""

from __future__ import annotations

import pytest

from tests.lab import packages

pytestmark = pytest.mark.campaign("workloads")

# The programs write below each directory in their arguments.
DASK = """
import os, sys
import dask.bag, dask.dataframe as dd, pandas as pd
from dask.distributed import Client

with Client() as client:
    frame = dd.from_pandas(pd.DataFrame({"n": range(12)}), npartitions=12)
    for out in map(os.path.expandvars, sys.argv[1:]):
        dask.bag.range(12, npartitions=12).map(str).to_textfiles(f"{out}/text/*.txt")
        frame.to_csv(f"{out}/csv/*.csv")
        frame.to_parquet(f"{out}/parquet")
        folder = os.path.abspath(f"{out}/plain")
        os.makedirs(folder)
        client.run(lambda: open(f"{folder}/{os.environ['P2P_NODE_ID']}", "w").close())
"""
RAY = """
import os, sys
import ray

rows = ray.data.range(12, override_num_blocks=12)
for out in map(os.path.expandvars, sys.argv[1:]):
    rows.write_csv(f"{out}/csv", ray_remote_args={"scheduling_strategy": "SPREAD"})
    rows.write_parquet(f"{out}/parquet", ray_remote_args={"scheduling_strategy": "SPREAD"})
"""


def run(project, engine: str, package: str, nodes: int) -> list[dict[str, list[str]]]:
    """For ``$P2P_OUTPUT_DIR`` and for a declared output: the fetched file names, by the name of their directory."""
    packages.download(package)
    options = f"--working-dir . --cpus 1 --memory 2G --max-attempts 1 --cluster {engine} --nodes {nodes}"
    command = f"uv run --with '{package}' write.py '$P2P_OUTPUT_DIR/parts' declared"
    job = project.run(f"p2pctl submit {options} --output declared -- {command}").strip()
    project.run(f"p2pctl wait {job}\np2pctl fetch {job} ./results")
    return [
        {folder.name: [file.name for file in folder.iterdir()] for folder in project.path(place).iterdir()}
        for place in ("results/parts", "results/declared")
    ]


def test_dask_part_files_of_all_hosts_are_fetched(project):
    project.write({"write.py": DASK})
    for found in run(project, "dask", "dask[distributed,dataframe]", nodes=3):
        assert sorted(found.pop("plain")) == ["box-1", "box-2", "box-3"]
        assert {kind: len(names) for kind, names in found.items()} == {"text": 12, "csv": 12, "parquet": 12}


def test_ray_data_part_files_of_all_hosts_are_fetched(project):
    """Ray needs the same patch release of Python on every node, which only the first two hosts have."""
    project.write({"write.py": RAY})
    for found in run(project, "ray", "ray[data]", nodes=2):
        assert {kind: len(names) for kind, names in found.items()} == {"csv": 12, "parquet": 12}
