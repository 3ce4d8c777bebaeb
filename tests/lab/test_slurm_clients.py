"""Slurm's clients and distributed frameworks, unchanged from PyPI, on a cluster that is set up like a Slurm site.

The laptop and the hosts have the same user and Python environment, and share a folder. The laptop has
the programs of ``p2pctl slurm install`` on its PATH.
"""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from tests import pins
from tests.lab import packages
from tests.lab.lab import Lab, eventually
from tests.lab.machine import Folder
from tests.lab.spec import HOSTS, LAPTOP, SHARED

campaign = pytest.mark.campaign("workloads")

SITE = [replace(spec, user=LAPTOP.user, user_id=LAPTOP.uid) for spec in HOSTS]


@pytest.fixture(scope="module")
def shared_lab():
    """Replaces the default lab for the fixture `lab`."""
    with Lab(SITE, shared_folder=True, preinstalled=True) as lab:
        lab.install()
        lab.up()
        lab.laptop.run("p2pctl slurm install ~/slurm")
        yield lab


@pytest.fixture
def project(lab, request):
    """An empty folder that all machines share."""
    folder = Folder(lab.laptop, SHARED + "/" + re.sub(r"\W+", "-", request.node.name))
    activate(lab, "/usr")
    yield folder
    folder.attempt("scancel --me")


def activate(lab, environment):
    lab.laptop.write({".profile": f". ~/venv/bin/activate; PATH=~/slurm:{environment}/bin:$PATH\n"})


@pytest.fixture
def small_clients(lab, project):
    activate(lab, packages.environment(*pins.SMALL_SLURM_CLIENTS, imports="import dask_jobqueue, submitit"))


@pytest.fixture
def large_clients(lab, project):
    activate(lab, packages.environment(*pins.LARGE_SLURM_CLIENTS))


@pytest.fixture
def frameworks(lab, project):
    activate(lab, packages.frameworks())


def run_python(project, program):
    project.write({"main.py": program})
    return project.run("python main.py")


def wait_for_empty_queue(project):
    eventually(lambda: not project.run("squeue --noheader"))


def state(project, job):
    return project.run(f"sacct -X --noheader --parsable2 --format State --jobs {job}").strip()


# -- submitit ---------------------------------------------------------------------------------------------------------

SUBMITIT = """
import os, pathlib, signal, socket, subprocess, time
import submitit

executor = submitit.AutoExecutor("runs")  # it detects Slurm
executor.update_parameters(timeout_min=30)
assert executor.cluster == "slurm"

def start_and_pause():
    pathlib.Path("started").touch()
    signal.pause()

def wait_for_start():
    while not pathlib.Path("started").exists():
        time.sleep(0.2)

def final_state(job):
    while (state := job.get_info(mode="force").get("State")) in (None, "PENDING", "RUNNING"):
        time.sleep(1)
    return state.split()[0]
"""
SUBMITIT_RESULT = """
job = executor.submit(lambda: (socket.gethostname(), submitit.JobEnvironment().job_id))
host, job_id = job.result()
print(host.startswith("box-"), job_id == job.job_id, final_state(job))
"""
SUBMITIT_ARRAY = """
executor.update_parameters(slurm_array_parallelism=2)
print([job.result() for job in executor.map_array(pow, [2, 3, 4], [3, 2, 1])])
"""
SUBMITIT_TASKS = """
executor.update_parameters(nodes=2, tasks_per_node=2)
results = executor.submit(lambda: (submitit.JobEnvironment().global_rank, socket.gethostname())).results()
print([rank for rank, _ in results], len({host for _, host in results}))
"""
SUBMITIT_CANCEL = """
job = executor.submit(start_and_pause)
wait_for_start()
job.cancel()
job.wait()
print(final_state(job))
"""
SUBMITIT_CRASH = """
job = executor.submit(os._exit, 3)
print(type(job.exception()).__name__, final_state(job))
"""
SUBMITIT_REQUEUE = """
class Training:
    def __call__(self, step):
        if step == 0:
            start_and_pause()
        return step, os.environ["SLURM_RESTART_COUNT"], submitit.JobEnvironment().job_id

    def checkpoint(self, step):
        return submitit.helpers.DelayedSubmission(self, step + 7)

job = executor.submit(Training(), 0)
wait_for_start()
subprocess.run(["scancel", job.job_id, "--signal", "USR2"], check=True)
step, restarts, job_id = job.result()
print(step, restarts, job_id == job.job_id, "Requeued job" in job.stdout(), final_state(job))
"""


@pytest.mark.campaign("hosts")
@pytest.mark.parametrize(
    ("program", "expected"),
    [
        pytest.param(SUBMITIT_RESULT, "True True COMPLETED", id="result"),
        pytest.param(SUBMITIT_ARRAY, "[8, 9, 4]", id="array"),
        pytest.param(SUBMITIT_TASKS, "[0, 1, 2, 3] 2", id="tasks"),
        pytest.param(SUBMITIT_CANCEL, "CANCELLED", id="cancel"),
        pytest.param(SUBMITIT_CRASH, "UncompletedJobError FAILED", id="crash"),
        pytest.param(SUBMITIT_REQUEUE, "7 1 True True COMPLETED", id="requeue"),
    ],
)
def test_submitit(project, small_clients, program, expected):
    assert run_python(project, SUBMITIT + program).strip() == expected


# -- worker pools and workflows ---------------------------------------------------------------------------------------

DASK = f"""
import socket
from dask.distributed import Client
from dask_jobqueue import SLURMCluster

if __name__ == "__main__":
    scheduler = {{"host": "{LAPTOP.address}"}}
    cluster = SLURMCluster(cores=3, processes=1, memory="2GB", walltime="00:30:00", scheduler_options=scheduler)
    with cluster, Client(cluster) as client:
        cluster.scale(jobs=2)
        client.wait_for_workers(2)
        print(sum(client.gather(client.map(abs, range(-9, 0)))), len(set(client.run(socket.gethostname).values())))
"""
# Each task waits until all have started, so every worker runs exactly one.
PARSL = """
import parsl
from parsl import launchers
from parsl.executors import HighThroughputExecutor
from parsl.providers import SlurmProvider

@parsl.python_app
def meet(folder, count):
    import pathlib, socket, time
    pathlib.Path(folder, socket.gethostname() + ".here").touch()
    while len(list(pathlib.Path(folder).glob("*.here"))) < count:
        time.sleep(0.2)
    return socket.gethostname()

if __name__ == "__main__":
    import os
    provider = SlurmProvider(nodes_per_block={nodes}, max_blocks=1, launcher=launchers.{launcher}(), cmd_timeout=120)
    executor = HighThroughputExecutor(address="{address}", max_workers_per_node=1, provider=provider)
    with parsl.load(parsl.Config(executors=[executor], usage_tracking=0)):
        futures = [meet(os.getcwd(), {nodes}) for _ in range({nodes})]
        print(*(future.result() for future in futures))
"""
SNAKEFILE = """
rule total:
    input: "part-1", "part-2"
    output: "total"
    shell: "cat {input} > {output}"

rule part:
    output: "part-{number}"
    resources: mem_mb=1000, runtime=30
    shell: "echo {wildcards.number} $(hostname) > {output}"

rule broken:
    output: "never"
    shell: "exit 3"
"""
SNAKEMAKE = "snakemake --executor slurm --jobs 2 --slurm-init-seconds-before-status-checks 3"


@pytest.mark.campaign("hosts")
def test_dask_jobqueue_starts_workers_on_two_hosts_and_cancels_them(project, small_clients):
    assert run_python(project, DASK).split() == ["45", "2"]
    wait_for_empty_queue(project)


@campaign
@pytest.mark.parametrize(("launcher", "nodes"), [("SingleNodeLauncher", 1), ("SrunLauncher", 2)])
def test_parsl_starts_a_worker_on_each_node_and_cancels_them(lab, project, large_clients, launcher, nodes):
    hosts = run_python(project, PARSL.format(launcher=launcher, nodes=nodes, address=LAPTOP.address)).split()
    assert len(set(hosts) & lab.hosts.keys()) == nodes
    wait_for_empty_queue(project)


@campaign
def test_snakemake_runs_a_workflow(project, large_clients):
    project.write({"Snakefile": SNAKEFILE})
    project.run(SNAKEMAKE)
    assert re.fullmatch(r"1 box-\d\n2 box-\d\n", project.path("total").read_text())


@campaign
def test_snakemake_reports_a_failed_job(project, large_clients):
    project.write({"Snakefile": SNAKEFILE})
    assert "SLURM status is: 'FAILED'" in project.run(f"{SNAKEMAKE} never 2>&1", code=1)


# -- one process group on two hosts -----------------------------------------------------------------------------------

# Each program sums rank + 1 over all processes, and reports its rank, the size of its group and that sum.
REPORT = """
import pathlib, socket

def report(rank, size, total):
    pathlib.Path(f"rank-{rank}").write_text(f"{socket.gethostname()} {size} {int(total)}")
"""
LIGHTNING = """
import lightning, torch

class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(2, 1)

    def training_step(self, batch):
        return self.layer(batch).square().mean()

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.1)

    def on_train_end(self):
        report(self.global_rank, self.trainer.world_size, self.all_gather(torch.tensor(self.global_rank + 1)).sum())

trainer = lightning.Trainer(accelerator="cpu", strategy="ddp", num_nodes=2, devices=2, max_epochs=1, logger=False)
trainer.fit(Model(), torch.utils.data.DataLoader(torch.randn(16, 2), batch_size=2))
"""
ACCELERATE = """
import accelerate, torch

accelerator = accelerate.Accelerator(cpu=True)
total = accelerator.reduce(torch.tensor(accelerator.process_index + 1), "sum")
report(accelerator.process_index, accelerator.num_processes, total)
accelerator.wait_for_everyone()
accelerator.end_training()
"""
JAX = """
import jax
from jax.experimental import multihost_utils

jax.distributed.initialize()
total = multihost_utils.process_allgather(jax.numpy.array(jax.process_index() + 1)).sum()
report(jax.process_index(), jax.process_count(), total)
"""
ACCELERATE_LAUNCH = """\
first=$(scontrol show hostnames "$SLURM_JOB_NODELIST" | head -n 1)
srun accelerate launch --cpu --num_machines 2 --num_processes 2 --main_process_ip "$first" --main_process_port 29500 \\
    train.py
"""


def assert_one_group(project, program, *, tasks_per_node, command="srun python train.py"):
    script = f"#!/bin/bash\n#SBATCH --nodes=2 --ntasks-per-node={tasks_per_node} --output=log\n{command}\n"
    project.write({"train.py": REPORT + program, "job.sh": script})
    project.run("sbatch --wait job.sh || { cat log; exit 1; }")
    size = 2 * tasks_per_node
    reports = [project.path(f"rank-{rank}").read_text().split() for rank in range(size)]
    assert [report[1:] for report in reports] == [[str(size), str(sum(range(size + 1)))]] * size
    assert len({host for host, *_ in reports}) == 2


@campaign
def test_lightning_forms_one_group(project, frameworks):
    assert_one_group(project, LIGHTNING, tasks_per_node=2)


@campaign
def test_accelerate_forms_one_group(project, frameworks):
    assert_one_group(project, ACCELERATE, tasks_per_node=2)


@campaign
def test_accelerate_launch_forms_one_group(project, frameworks):
    assert_one_group(project, ACCELERATE, tasks_per_node=1, command=ACCELERATE_LAUNCH)


@campaign
def test_jax_forms_one_group(lab, project):
    """On CPUs, JAX's collectives listen on the address of the host's own name, which Debian maps to 127.0.1.1."""
    activate(lab, packages.environment("jax==0.10.2", imports="import jax.experimental.multihost_utils"))
    stock = {host: host.path("/etc/hosts").read_text() for host in lab.hosts.values()}
    try:
        for host, text in stock.items():
            host.path("/etc/hosts").write_text(text.replace("127.0.1.1", host.address))
        assert_one_group(project, JAX, tasks_per_node=1)
    finally:
        for host, text in stock.items():
            host.path("/etc/hosts").write_text(text)


# -- faults -----------------------------------------------------------------------------------------------------------

# The tasks of the first step run until the file `finish` exists.
TWO_STEPS = """\
#!/bin/bash
#SBATCH --nodes=2 --ntasks-per-node=1 --output=log
set -e
srun bash -c '
    uname -n > draft-$SLURM_PROCID
    mv draft-$SLURM_PROCID started-${SLURM_RESTART_COUNT:-0}-$SLURM_PROCID
    until [ -e finish ]; do sleep 0.2; done
    echo "first step, attempt ${SLURM_RESTART_COUNT:-0}"'
srun echo second step
"""


def wait_for_hosts(lab, project, restarts):
    """Return the hosts of the two tasks, once they have started."""
    files = [f"started-{restarts}-{task}" for task in range(2)]
    eventually(lambda: all(project.path(file).exists() for file in files))
    return [lab[project.path(file).read_text().strip()] for file in files]


def finish(project, job):
    """Let the job complete, and return the lines that its tasks printed."""
    project.write({"finish": ""})
    project.run(f"p2pctl wait {job} || {{ cat log; exit 1; }}")
    assert state(project, job) == "COMPLETED"
    return re.findall(r"^(?:first|second) step.*", project.path("log").read_text(), re.MULTILINE)


@campaign
def test_steps_survive_a_restart_of_both_nodes(lab, project):
    project.write({"job.sh": TWO_STEPS})
    job = project.run("sbatch --parsable job.sh").strip()
    hosts = wait_for_hosts(lab, project, restarts=0)
    before = [host.run("cat p2p-fleet/data/*/node.lock") for host in hosts]
    lab.laptop.run("p2pctl fleet restart")
    assert all(host.run("cat p2p-fleet/data/*/node.lock") != pid for host, pid in zip(hosts, before, strict=True))
    assert finish(project, job) == ["first step, attempt 0"] * 2 + ["second step"] * 2


@campaign
def test_a_power_cut_of_the_second_host_requeues_the_job(lab, project):
    project.write({"job.sh": TWO_STEPS})
    job = project.run("sbatch --parsable job.sh").strip()
    first, second = wait_for_hosts(lab, project, restarts=0)
    lab.use(first)
    second.cut_power()
    assert second not in wait_for_hosts(lab, project, restarts=1)
    assert finish(project, job) == ["first step, attempt 1"] * 2 + ["second step"] * 2
