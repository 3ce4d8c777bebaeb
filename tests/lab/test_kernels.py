"""A member's programs behave as they do unconfined, on the kernel of each host."""

from __future__ import annotations

import json
import shlex
from pathlib import Path

import pytest

from p2p.worker.inputs import copies
from tests.lab.lab import eventually
from tests.lab.users import as_member
from tests.support import confinement_probe

pytestmark = as_member

# Each worker exits when its share is exhausted, and the shares differ. SIGCHLD then interrupts the main process, which
# connects to a worker for each tensor that it receives.
LOADER = """
import os, subprocess, sys, torch

class Numbers(torch.utils.data.IterableDataset):
    def __iter__(self):
        return (torch.ones(4) for _ in range(20 * (1 + torch.utils.data.get_worker_info().id)))

busy = [subprocess.Popen(["sh", "-c", "while :; do :; done"]) for _ in range(int(sys.argv[2]))]
loader = torch.utils.data.DataLoader(Numbers(), batch_size=2, num_workers=4)
print("epochs:", sum(sum(batch.sum() for batch in loader) == 800 for _ in range(int(sys.argv[1]))).item())
for process in busy:
    process.kill()
"""
RESUME = """
mkdir -p out/$RANK
if [ -e out/$RANK/saved ]; then cat data/large out/$RANK/saved | wc -c > out/$RANK/size; exit; fi
echo first > draft; mv draft out/$RANK/saved; exec sleep 1000
"""


def on_every_host(project, command):
    """Returns the lines that the command has printed."""
    output = project.run(f"p2pctl submit --wait --nodes 3 --working-dir . --max-attempts 1 -- {command}")
    return [line.partition("| ")[2] for line in output.splitlines()]


def test_connections_and_renames_succeed_under_a_fast_timer(project):
    project.write({"probe.py": Path(confinement_probe.__file__).read_text()})
    table = {"connections": ["connect_under_timer"], "renames": ["rename_under_timer"]}
    lines = on_every_host(project, f"python3 probe.py {shlex.quote(json.dumps(table))}")
    assert lines == [f"outcomes: {json.dumps(dict.fromkeys(table, 'done'))}"] * 3


@pytest.mark.campaign("workloads")
def test_data_loader_with_four_workers_completes_every_epoch(project, torch_python):
    epochs, busy_processes = 50, 1
    project.write({"loader.py": LOADER})
    assert on_every_host(project, f"{torch_python} loader.py {epochs} {busy_processes}") == [f"epochs: {epochs}"] * 3


def test_inputs_are_placed_and_outputs_are_restored_and_fetched(lab, project):
    """The node does this work in threads that the kernel restricts too."""
    project.write({"work/resume.sh": RESUME, "data/large": bytes(copies.REUSED_BYTES)})
    submit = "p2pctl submit --nodes 3 --working-dir work --input max/data:data --output out -- sh -e resume.sh"
    job = project.run(f"p2pctl files put data max/data >&2; {submit}").strip()
    eventually(lambda: (lab.job(job).get("snapshot") or {}).get("files") == 3)
    project.run(f"p2pctl jobs release {job}")
    record = lab.wait_for(job, "completed")
    assert (record["attempt"], record["warnings"]) == (2, [])
    sizes = project.run(f"p2pctl fetch {job} results >&2; find results -name size -exec cat {{}} +")
    assert sizes.split() == [str(copies.REUSED_BYTES + 6)] * 3
