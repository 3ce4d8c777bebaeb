"""Dask and Ray write part files to paths that the driver named, on hosts with other users and other data folders."""

from __future__ import annotations

import pytest

from tests.lab import packages

# The programs write below the directory in their first argument.
DASK = """
import os, sys
import dask.bag, dask.dataframe as dd, pandas as pd
from dask.distributed import Client

out = os.path.expandvars(sys.argv[1])
with Client() as client:
    frame = dd.from_pandas(pd.DataFrame({"n": range(12)}), npartitions=12)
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

out = os.path.expandvars(sys.argv[1])
rows = ray.data.range(12, override_num_blocks=12)
rows.write_csv(f"{out}/csv", ray_remote_args={"scheduling_strategy": "SPREAD"})
rows.write_parquet(f"{out}/parquet", ray_remote_args={"scheduling_strategy": "SPREAD"})
"""
PLACES = pytest.mark.parametrize(("flags", "out"), [("", "'$P2P_OUTPUT_DIR/parts'"), ("--output parts", "parts")])


def run(project, engine: str, package: str, flags: str, out: str) -> dict[str, list[str]]:
    """The fetched file names, by the name of their directory."""
    packages.download(package)
    options = f"--working-dir . --cpus 1 --memory 2G --max-attempts 1 --cluster {engine} {flags}"
    job = project.run(f"p2pctl submit {options} -- uv run --with '{package}' write.py {out}").strip()
    project.run(f"p2pctl wait {job}\np2pctl fetch {job} ./results")
    found: dict[str, list[str]] = {}
    for path in project.path("results").glob("parts/*/*"):
        found.setdefault(path.parent.name, []).append(path.name)
    return found


@PLACES
def test_dask_part_files_of_all_hosts_are_fetched(project, flags, out):
    project.write({"write.py": DASK})
    found = run(project, "dask", "dask[distributed,dataframe]", f"--nodes 3 {flags}", out)
    assert sorted(found.pop("plain")) == ["box-1", "box-2", "box-3"]
    assert {kind: len(names) for kind, names in found.items()} == {"text": 12, "csv": 12, "parquet": 12}


@PLACES
def test_ray_data_part_files_of_all_hosts_are_fetched(project, flags, out):
    """Ray needs the same patch release of Python on every node, which only the first two hosts have."""
    project.write({"write.py": RAY})
    found = run(project, "ray", "ray[data]", f"--nodes 2 {flags}", out)
    assert {kind: len(names) for kind, names in found.items()} == {"csv": 12, "parquet": 12}
