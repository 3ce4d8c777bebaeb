"""Jobs with an image from the laptop's registry, on hosts with rootless Podman and with Apptainer."""

from __future__ import annotations

import pytest

from tests.lab import images
from tests.lab.lab import eventually
from tests.lab.spec import REGISTRY
from tests.lab.users import as_member_and_admin
from tests.support.platforms import dockerfiles

# Rank 0 serves a file, and every member reads it.
MEET = """\
if [ "$RANK" = 0 ]; then httpd -f -p "$MASTER_PORT" -h /etc & fi
p2pctl job "$P2P_JOB_ID" > /dev/null || exit
until wget -q -O "$P2P_OUTPUT_DIR/got" "http://$MASTER_ADDR:$MASTER_PORT/marker"; do sleep 0.2; done 2> /dev/null
trap 'echo stopped; exit' TERM
echo "$(hostname) $(id -u) $(cat note) $(cat "$P2P_OUTPUT_DIR/got")"
sleep 1000 & wait
"""


@pytest.mark.usefixtures("container_tools")
@as_member_and_admin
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


@pytest.mark.campaign("workloads")
@pytest.mark.usefixtures("container_tools")
@as_member_and_admin
def test_image_with_its_own_code_runs_on_every_engine(lab, project):
    """The hosts' users are not root, and not the image's user, whose home they cannot enter."""
    script = """#!/bin/sh
        set -e; echo "$ACTIVE $(pwd -P) $HOME $(cat ~/.local/package made) $*"
        echo > ~/new; echo > /cache/new; echo > out/new; rm -r out; mkdir out; echo "$*" > out/model
        echo > /results/a"""
    entry = '#!/bin/sh\nexport ACTIVE=yes\nexec "$@"\n'
    config = {"User": "app", "WorkingDir": "/app", "Volumes": {"/cache": {}}}
    images.serve(lab)
    dockerfiles.Dockerfile(
        config | {"Entrypoint": ["/entry.sh"], "Cmd": ["./train.sh", "cmd"]},
        {"entry.sh": entry, "app/train.sh": script, "app/out/base": "", "cache/": 0o755},
        {"home/app/": 0o700, "home/app/.local/package": "private "},
    ).publish(lab.laptop.path(images.STORAGE), "own:1")
    project.write({"note": ""})
    options = f"--image {REGISTRY}/own:1 --gpus 0 --output out --output /results"
    for host in ("box-1", "box-3"):
        setup = """--setup 'echo "$ACTIVE" | cat ~/.local/package - > made'"""
        said = project.run(f"rm -rf out results; p2pctl run --node {host} {options} {setup}; cat out/model results/a")
        assert said.splitlines() == ["yes /app /home/app private private yes cmd", "cmd", ""], host
