"""Jobs with an image from the laptop's registry, on hosts with rootless Podman and with Apptainer."""

from __future__ import annotations

import pytest

from tests.lab import images
from tests.lab.lab import eventually

# Rank 0 serves a file, and every member reads it.
MEET = """\
if [ "$RANK" = 0 ]; then httpd -f -p "$MASTER_PORT" -h /etc & fi
p2pctl job "$P2P_JOB_ID" > /dev/null || exit
until wget -q -O "$P2P_OUTPUT_DIR/got" "http://$MASTER_ADDR:$MASTER_PORT/marker"; do sleep 0.2; done 2> /dev/null
echo "$(hostname) $(id -u) $(cat note) $(cat "$P2P_OUTPUT_DIR/got")"
trap 'echo stopped; exit' TERM
sleep 1000 & wait
"""


@pytest.mark.usefixtures("container_tools")
def test_gang_runs_in_an_image_on_every_engine_and_leaves_no_container(lab, project):
    image = images.publish_busybox(lab)
    project.write({"meet.sh": MEET, "note": "uploaded"})
    job = project.run(f"p2pctl submit --image {image} --working-dir . --nodes 3 --max-attempts 1 -- sh meet.sh").strip()
    for rank, member in enumerate(lab.wait_for(job, "running")["members"]):
        host = lab[member["worker"]]
        assert f"{host.name} {host.spec.uid} uploaded in the image\n" in lab.wait_for_log(job, "image\n", rank=rank)
    assert images.containers(lab)
    project.run(f"p2pctl cancel {job}")
    for rank in range(3):
        lab.wait_for_log(job, "stopped", rank=rank)
    eventually(lambda: not images.containers(lab))
