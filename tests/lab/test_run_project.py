"""``p2pctl run`` leaves a project as a shell would, on hosts of other users and in containers."""

from __future__ import annotations

import pytest

from tests.lab import images
from tests.lab.users import as_member_and_admin

WORK = """\
set -e
test ../data/kept -ot ../data/moved
test "${RANK:-0}" = 0 || { echo other > ../of-rank-1; exit; }
mkdir -m 700 ../done; mv ../data/moved ../done; rm -r ../old; ln -s ../done/moved link
echo row >> ../table; chmod 600 ../table; touch -r ../data/kept ../table; chmod +x work.sh; mkdir empty
"""
FILES = {"src/work.sh": WORK, "data/kept": "1", "data/moved": "2", "old/shard": "3", "table": "head\n"}
LISTING = (
    "find . -mindepth 1 -path ./.git -prune -o -printf '%p %y %m %l\\n' | sort; stat -c %y table done/moved; cat table"
)


@pytest.mark.usefixtures("container_tools")
@pytest.mark.parametrize(
    "kind", ["plain", *(pytest.param(kind, marks=pytest.mark.campaign("workloads")) for kind in ("image", "gang"))]
)
@as_member_and_admin
def test_run_from_a_subfolder_equals_the_shell(lab, project, kind):
    project.write({f"run/{path}": text for path, text in FILES.items()})
    project.run("cd run; git init -q; touch -d 2001-01-01 data/kept; cp -a . ../shell")
    options = {"plain": "", "gang": "--nodes 2"}[kind] if kind != "image" else f"--image {images.publish_busybox(lab)}"
    project.run(f"cd run/src; p2pctl run --gpus 0 {options} -- sh work.sh")
    project.run("cd shell/src; sh work.sh" + ("; RANK=1 sh -c 'echo other > ../of-rank-1'" if kind == "gang" else ""))
    assert project.run(f"cd run; {LISTING}") == project.run(f"cd shell; {LISTING}")
