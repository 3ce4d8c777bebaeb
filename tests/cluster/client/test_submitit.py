"""The submitit plugin on real nodes, with submitit from PyPI and our wheel installed beside it."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.nodes import ClusterProcesses
from tests.support.platforms.libraries import shared_python
from tests.support.sources.documents import Page, run

CHECKPOINT = """
import submitit, time
from p2p import Client


class Steps(submitit.helpers.Checkpointable):
    done = 0

    def __call__(self):
        if not self.done:
            self.done = 41
            print("waits")
            time.sleep(10_000)
        return submitit.JobEnvironment().job_id, self.done


job, client = submitit.AutoExecutor("runs", cluster="p2p").submit(Steps()), Client()
next(client.logs(job.job_id, follow=True))
client.connection.post(f"/jobs/{job.job_id}/release", {})
print(job.result() == (job.job_id, 41))
"""
PRELUDE = """
import json, os, pathlib, pickle, submitit
from p2p import Client

executor = submitit.AutoExecutor("runs", cluster="p2p")


def export(_=None):
    before = dict(os.environ)
    submitit.helpers.TorchDistributedEnvironment().export()
    job = submitit.JobEnvironment()
    seen = {"before": before, "after": dict(os.environ), "hostnames": job.hostnames, "hostname": job.hostname}
    seen["ids"] = [job.job_id, job.array_job_id, job.array_task_id]
    (job.paths.folder / f"rank{job.global_rank}.json").write_text(json.dumps(seen))
    return seen
"""


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return shared_python(tmp_path_factory)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    folder = tmp_path_factory.mktemp("cluster")
    gpus = [{"model": "A100", "memory_mb": 40_000, "uuid": f"GPU-{name}"} for name in "ab"]
    (resources := folder / "resources.yaml").write_text(yaml.safe_dump({"cpus": 2, "gpus": gpus}))
    with ClusterProcesses(folder, 2, flags=("--no-populate", "--resources", str(resources)), settings={}) as cluster:
        yield cluster.start()


@pytest.fixture
def output_of(tmp_path: Path, python: Path, cluster: ClusterProcesses) -> Callable[[str], str]:
    def output(program: str) -> str:
        (tmp_path / "train.py").write_text(program)
        return run(f"{python} train.py", tmp_path, P2P_URL=cluster["n1"].url)

    return output


def test_documented_example_runs(output_of: Callable[[str], str]) -> None:
    _, program = Page("docs/guides/hydra.md").take("python")  # test_hydra runs the other blocks
    assert "{'rate': 0.3, 'loss': 1.0}]" in output_of(program)


def test_files_in_the_working_directory_come_back(output_of: Callable[[str], str]) -> None:
    program = """
save = lambda name: pathlib.Path(name).write_text(name)
for name, job in zip("abc", [executor.submit(save, "a"), *executor.map_array(save, "bc")]):
    print(job.result(), pathlib.Path(name).read_text())
"""
    assert output_of(PRELUDE + program) == "1 a\n1 b\n1 c\n"


def test_function_resumes_from_its_checkpoint(output_of: Callable[[str], str]) -> None:
    assert output_of(CHECKPOINT) == "True\n"


@pytest.mark.campaign("variants")
def test_torch_environment_selects_the_first_gpu_of_the_job(output_of: Callable[[str], str]) -> None:
    program = """
jobs = []
for gpus in (0, 1, 2):
    executor.update_parameters(gpus_per_node=gpus)
    jobs.append(executor.submit(export))
print(json.dumps([job.result() for job in jobs]))
"""
    results = json.loads(output_of(PRELUDE + program))
    none, one_gpu, two = ([seen[when]["CUDA_VISIBLE_DEVICES"] for when in ("before", "after")] for seen in results)
    assert none == ["", ""]
    assert one_gpu[1] == one_gpu[0] != "0"
    assert two[0].startswith(f"{two[1]},")


@pytest.mark.campaign("variants")
def test_torch_environment_has_the_same_master_on_all_nodes(output_of: Callable[[str], str], tmp_path: Path) -> None:
    program = """
executor.update_parameters(nodes=2)
job = executor.submit(export)
job.result()
Client().fetch(job.job_id, "results")
"""
    output_of(PRELUDE + program)
    ranks: list[dict[str, Any]] = [json.loads((tmp_path / f"results/rank{rank}.json").read_text()) for rank in (0, 1)]
    assert ranks[0]["hostnames"] == ranks[1]["hostnames"] == [seen["hostname"] for seen in ranks]
    for rank, seen in enumerate(ranks):
        expected = {name: ranks[0]["before"][name] for name in ("MASTER_ADDR", "MASTER_PORT")}
        expected |= {"RANK": str(rank), "WORLD_SIZE": "2", "LOCAL_RANK": "0", "LOCAL_WORLD_SIZE": "1"}
        assert {name: seen["after"][name] for name in expected} == expected


@pytest.mark.campaign("variants")
def test_array_members_know_their_ids(output_of: Callable[[str], str]) -> None:
    program = 'print(json.dumps([(job.job_id, job.result()["ids"]) for job in executor.map_array(export, "ab")]))'
    for id, ids in json.loads(output_of(PRELUDE + program)):
        assert ids == [id, *id.split(".")]


def test_job_pickled_under_the_old_module_name_loads(output_of: Callable[[str], str]) -> None:
    program = """
pickled = pickle.dumps(executor.submit(pow, 6, 2), protocol=0)
assert b".integrations" in pickled
job = pickle.loads(pickled.replace(b".integrations", b""))
print(job.result(), job.state)
"""
    assert output_of(PRELUDE + program) == "36 COMPLETED\n"
