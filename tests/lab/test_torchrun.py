"""PyTorch's torchrun across hosts whose names resolve to 127.0.1.1 and whose interfaces all have different names."""

from __future__ import annotations

import json

import pytest

from tests.lab.lab import eventually
from tests.lab.machine import Folder
from tests.lab.users import as_member

TRAIN = """
import json, os, socket
import torch, torch.distributed as dist
from torch import nn

dist.init_process_group("gloo")
torch.manual_seed(dist.get_rank())  # the ranks begin with different weights, and see different data
model = nn.parallel.DistributedDataParallel(nn.Sequential(nn.Linear(2, 32), nn.Tanh(), nn.Linear(32, 2)))
optimizer = torch.optim.Adam(model.parameters(), lr=0.03)

def batch(size):
    points = torch.randn(size, 2)
    return points, (points.prod(1) > 0).long()

for step in range(150):
    points, labels = batch(128)
    optimizer.zero_grad()
    nn.functional.cross_entropy(model(points), labels).backward()
    optimizer.step()

points, labels = batch(2000)
accuracy = (model.module(points).argmax(1) == labels).float().mean().item()
weights = sum(weight.sum().item() for weight in model.parameters())
ranks = [None] * dist.get_world_size()
dist.all_gather_object(ranks, {"host": socket.gethostname(), "accuracy": accuracy, "weights": weights})
if dist.get_rank() == 0:
    torch.save(model.module.state_dict(), os.path.join(os.environ["P2P_OUTPUT_DIR"], "model.pt"))
    json.dump(ranks, open(os.path.join(os.environ["P2P_OUTPUT_DIR"], "ranks.json"), "w"))
dist.barrier()
dist.destroy_process_group()
"""
ALL_REDUCE = """
import torch, torch.distributed as dist
dist.init_process_group("gloo")
total = torch.ones(1)
dist.all_reduce(total)
print("total", int(total))
dist.barrier()
"""
# It needs longer to save than the 30 seconds that torchrun allows by default.
SLOW_SAVE = """
import signal, threading, time
stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
print("training")
stop.wait()
time.sleep(33)
print("saved")
"""


@pytest.fixture(scope="module", autouse=True)
def slow_save(shared_lab, torch_python):
    """A cancelled job on ``box-3``, which saves while the other tests run."""
    project = Folder(shared_lab.laptop, "slow-save")
    project.write({"save.py": SLOW_SAVE})
    submit = "p2pctl submit --working-dir . --node box-3 --grace 600 --torchrun"
    job = project.run(f"{submit} -- {torch_python} save.py").strip()
    shared_lab.wait_for_log(job, "training")
    project.run(f"p2pctl cancel {job}")
    return job


def train_one_model(project, python):
    project.write({"train.py": TRAIN})
    project.run(
        f"job=$(p2pctl submit --working-dir . --nodes 2 --max-attempts 1 --torchrun -- {python} train.py)\n"
        'p2pctl wait "$job" || { p2pctl logs "$job"; exit 1; }\n'
        'p2pctl fetch "$job" results'
    )
    first, second = json.loads(project.path("results/rank-0/ranks.json").read_text())
    assert first["host"] != second["host"]
    assert first["weights"] == second["weights"]
    assert min(first["accuracy"], second["accuracy"]) > 0.9
    assert project.path("results/rank-0/model.pt").stat().st_size > 0


@as_member
def test_two_nodes_train_one_model(project, torch_python):
    train_one_model(project, torch_python)


@pytest.mark.campaign("hosts")
@as_member
def test_a_gang_that_uses_torch_distributed_directly_finds_its_interfaces(project, torch_python):
    project.write({"sum.py": ALL_REDUCE})
    output = project.run(f"p2pctl submit --wait --working-dir . --nodes 3 --max-attempts 1 -- {torch_python} sum.py")
    assert output.count("total 3") == 3


def test_an_interface_that_the_job_names_is_kept(project):
    show = """sh -c 'echo "$P2P_NODE_ID $GLOO_SOCKET_IFNAME $NCCL_SOCKET_IFNAME"'"""
    output = project.run(f"p2pctl submit --wait --no-cwd --nodes 3 --env GLOO_SOCKET_IFNAME=ib0 -- {show}")
    shown = sorted(line.partition("| ")[2] for line in output.splitlines())
    assert shown == ["box-1 ib0 =eth0", "box-2 ib0 =enp5s0", "box-3 ib0 =ens3"]


@pytest.mark.campaign("hosts")
@as_member
def test_the_job_exits_with_the_code_of_the_process_that_failed(lab, project, torch_python):
    project.write({"fail.py": "import os, signal, sys\nsys.exit(42) if os.environ['RANK'] == '3' else signal.pause()"})
    job = project.run(
        "p2pctl submit --working-dir . --nodes 2 --no-retry-on 42 --torchrun --nproc-per-node 2"
        f" -- {torch_python} fail.py"
    ).strip()
    record = lab.wait_for(job, "failed")
    assert (record["exit_code"], record["attempt"]) == (42, 1)


@pytest.mark.campaign("hosts")
@pytest.mark.parametrize("ending", ["cancel", "crash"])
def test_no_process_is_left_on_any_host(lab, project, torch_python, ending):
    project.write({"busy.py": "import signal\nprint('training')\nsignal.pause()"})
    job = project.run(
        "p2pctl submit --working-dir . --nodes 2 --not-node box-3 --max-attempts 1 --torchrun --nproc-per-node 2"
        f" -- {torch_python} busy.py"
    ).strip()
    for rank in (0, 1):
        lab.wait_for_log(job, "training", times=2, rank=rank)
    hosts = [lab[member["worker"]] for member in lab.job(job)["members"]]
    if ending == "cancel":
        project.run(f"p2pctl cancel {job}")
    else:
        hosts[1].run("pkill -KILL --oldest -f 'start_torchrun[.]py'")
        assert lab.wait_for(job, "failed")["reason"]
    for host in hosts:
        eventually(lambda host=host: host.attempt("pgrep -f 'busy[.]py'").returncode == 1)


@pytest.mark.campaign("hosts")
def test_processes_have_the_whole_grace_period_to_save(project, slow_save):
    assert "saved" in project.attempt(f"p2pctl logs -f {slow_save}").stdout
