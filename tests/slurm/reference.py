"""A real Slurm cluster with two nodes and accounting, on this machine, in a scratch folder. Needs root."""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import stat
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.support.nodes import wait_until
from tests.support.platforms.programs import lack
from tests.support.ports import free_port

NODES = ("n1", "n2")
CPUS, GPUS, MEMORY_MB = 8, 2, 16000  # of each node
PROGRAMS = ("munged", "mariadbd", "mariadb-install-db", "slurmdbd", "slurmctld", "slurmd", "sbatch")
PATH = "/usr/sbin:/usr/bin:/sbin:/bin"

SLURM_CONF = """\
ClusterName=reference
SlurmctldHost={host}(127.0.0.1)
SlurmctldPort={controller_port}
SlurmUser=root
AuthInfo=socket={folder}/munge.socket,cred_expire=15  # also the delay before a requeued job restarts
CommunicationParameters=NoInAddrAny,NoCtldInAddrAny
StateSaveLocation={folder}/state
SlurmdSpoolDir={folder}/spool-%n
SlurmctldPidFile={folder}/slurmctld.pid
SlurmdPidFile={folder}/slurmd-%n.pid
SlurmdParameters=config_overrides
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
MpiDefault=none
MailProg=/bin/true
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SchedulerParameters=sched_interval=1,batch_sched_delay=0,bf_interval=1
ReturnToService=2
GresTypes=gpu
AccountingStorageType=accounting_storage/slurmdbd
AccountingStorageHost=127.0.0.1
AccountingStoragePort={accounting_port}
AccountingStoragePass={folder}/munge.socket
AccountingStorageTRES=gres/gpu
AccountingStoreFlags=job_comment
{nodes}
PartitionName=reference Nodes=ALL Default=YES MaxTime=INFINITE State=UP
"""
SLURMDBD_CONF = """\
AuthInfo=socket={folder}/munge.socket
CommunicationParameters=NoInAddrAny
DbdHost=localhost
DbdAddr=127.0.0.1
DbdPort={accounting_port}
SlurmUser=root
PidFile={folder}/slurmdbd.pid
StorageType=accounting_storage/mysql
StorageHost=localhost
StorageUser=root
"""


@contextlib.contextmanager
def real_slurm(folder: Path) -> Iterator[dict[str, str]]:
    """Run the cluster, and yield the environment variables with which Slurm's commands find it."""
    if os.geteuid() != 0:
        lack("Slurm's daemons need root")
    if missing := [program for program in PROGRAMS if not shutil.which(program, path=PATH)]:
        lack(f"not installed: {', '.join(missing)} (Debian: .ci/packages slurm)")
    _configure(folder)
    environment = {"PATH": PATH, "SLURM_CONF": str(folder / "slurm.conf")}
    database = ("--no-defaults", f"--datadir={folder}/database", "--user=root", "--innodb-flush-log-at-trx-commit=0")

    def output(*command: str) -> str:
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False).stdout

    with contextlib.ExitStack() as stack:

        def start(name: str, *command: str) -> None:
            log = stack.enter_context((folder / f"{name}.log").open("w"))
            variables = environment | {"MYSQL_UNIX_PORT": f"{folder}/database.socket"}
            process = subprocess.Popen(command, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
            stack.callback(process.wait)
            stack.callback(process.kill)  # slurmd ignores SIGTERM until it has reached the controller

        files = (f"--{name}-file={folder}/munge.{name}" for name in ("key", "pid", "seed"))
        start("munged", "munged", "--foreground", "--force", f"--socket={folder}/munge.socket", *files)
        output("mariadb-install-db", *database, "--skip-test-db")
        start("mariadbd", "mariadbd", *database, "--skip-networking", f"--socket={folder}/database.socket")
        wait_until((folder / "database.socket").exists)
        start("slurmdbd", "slurmdbd", "-D")
        wait_until(lambda: "normal" in output("sacctmgr", "-n", "show", "qos"))
        start("slurmctld", "slurmctld", "-D")
        for node in NODES:
            start(node, "slurmd", "-D", "-N", node)
        wait_until(lambda: output("sinfo", "-h", "-N", "-o", "%T").split() == ["idle"] * len(NODES))
        try:
            yield environment
        finally:
            output("scancel", "--user=root")
            wait_until(lambda: not output("squeue", "-h"))


def _configure(folder: Path) -> None:
    host = socket.gethostname().partition(".")[0]
    nodes = "\n".join(
        f"NodeName={node} NodeHostname={host} NodeAddr=127.0.0.1 Port={free_port()} CPUs={CPUS} "
        f"RealMemory={MEMORY_MB} Gres=gpu:{GPUS}"
        for node in NODES
    )
    values = {"folder": folder, "host": host, "controller_port": free_port(), "accounting_port": free_port()}
    for index in range(GPUS):  # Slurm counts only GPUs that have a device file, so these are copies of /dev/null
        os.mknod(folder / f"gpu{index}", stat.S_IFCHR | 0o600, Path(os.devnull).stat().st_rdev)
    (folder / "gres.conf").write_text(f"Name=gpu File={folder}/gpu[0-{GPUS - 1}] Flags=nvidia_gpu_env\n")
    (folder / "slurm.conf").write_text(SLURM_CONF.format(nodes=nodes, **values))
    (folder / "slurmdbd.conf").write_text(SLURMDBD_CONF.format(**values))
    (folder / "munge.key").write_bytes(os.urandom(128))
    for private in ("slurmdbd.conf", "munge.key"):
        (folder / private).chmod(0o600)
    for name in ("state", *(f"spool-{node}" for node in NODES)):
        (folder / name).mkdir()
