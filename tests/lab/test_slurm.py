"""A Slurm batch script on two hosts that have different users and no shared disk."""

from __future__ import annotations

import pytest

from tests.lab.users import as_member, home_of_member

pytestmark = pytest.mark.campaign("hosts")

# The job has one GPU on each host, so two of the four steps must wait.
SCRIPT = """\
#!/bin/bash
#SBATCH --nodes=2 --ntasks-per-node=1 --gres=gpu:1
set -e
echo "script $(uname -n)"
touch hold steps
for step in 1 2 3 4; do
    srun --nodes=1 --ntasks=1 --gres=gpu:1 --exclusive ./step.sh >> steps &
done
until [ "$(wc -l < steps)" -ge 2 ]; do sleep 0.1; done
rm hold
wait
cat steps
echo changed > data
srun sh -c 'echo "task $(uname -n) $USER $HOME $(cat data)"'
"""
# `mkdir` fails if another step is using this host's GPU. Only the first host has `hold`, which keeps its step running
# until another one has started.
STEP = """\
#!/bin/sh
set -e
mkdir gpu-in-use
echo "step $(uname -n) $CUDA_VISIBLE_DEVICES"
while [ -e hold ]; do sleep 0.1; done
sleep 0.5
rmdir gpu-in-use
"""


@as_member
def test_steps_queue_for_gpus_and_run_in_each_hosts_copy_of_the_folder(lab, project):
    project.write({"job.sh": SCRIPT, "step.sh": STEP, "data": "uploaded\n"})
    output = project.run(
        "job=$(p2pctl slurm sbatch --parsable --working-dir . job.sh)\n"
        'p2pctl wait "$job" >&2 || true\np2pctl logs "$job"'
    )
    lines = [line.rpartition("| ")[2].split() for line in output.splitlines()]
    scripts, steps, tasks = ([rest for word, *rest in lines if word == kind] for kind in ("script", "step", "task"))

    assert (len(scripts), len(steps), len(tasks)) == (1, 4, 2), output
    first = lab[scripts[0][0]]
    (second,) = (lab[name] for name, *_ in tasks if name != first.name)
    assert {name for name, _ in steps} == {first.name, second.name}
    assert all(len(gpus.split(",")) == 1 for _, gpus in steps)
    assert [first.name, first.spec.user, home_of_member(first), "changed"] in tasks
    assert [second.name, second.spec.user, home_of_member(second), "uploaded"] in tasks
