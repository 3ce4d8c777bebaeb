"""The how-to pages about several machines, typed on the laptop as they are written."""

from __future__ import annotations

import pytest

from tests import pins
from tests.cluster.client.test_python_page import LIBRARIES, SAID
from tests.lab import packages
from tests.lab.users import as_member
from tests.support.sources.documents import Page

PICK = """
import os, pathlib, socket, sys
lines = pathlib.Path("data/words/list.txt").read_text().split()
pathlib.Path(os.environ["P2P_OUTPUT_DIR"], "word").write_text(f"{socket.gethostname()} {lines[int(sys.argv[1])]}")
"""


def test_a_sweep_with_an_input_runs_on_every_host_and_is_fetched(lab, project):
    """There is one member for each GPU, and each waits until all have started, so every host gets one."""
    project.write({"pick.py": PICK, "run.sh": 'python pick.py "$1"\nuntil [ -e ~/go ]; do sleep 0.1; done\n'})
    lab.laptop.write({"words/list.txt": "zero one two three\n"})
    sweep = project.run(
        "p2pctl files put ~/words data/words >&2\n"
        "p2pctl submit --working-dir . --input data/words --gpus 1 --array 0-3 -- sh -e run.sh {array_index}"
    ).strip()
    for index in range(4):
        lab.wait_for(f"{sweep}.{index}", "running")
    for host in lab.hosts.values():
        host.run("touch go")
    project.run(f"p2pctl fetch --watch {sweep} results")
    hosts, words = zip(*(project.path(f"results/{index}/word").read_text().split() for index in range(4)), strict=True)
    assert words == ("zero", "one", "two", "three")
    assert sorted(hosts) == ["box-1", "box-1", "box-2", "box-3"]


@pytest.mark.campaign("hosts")
@as_member
def test_sweep_page(lab, project):
    lab.laptop.write({"images/1.png": "1", "images/2.png": "2"})
    with Page("docs/getting-started/cluster.md") as page:
        project.write({"train.py": page.take("python")[0], "pyproject.toml": page.take("toml")[0]})
        install, *sweep = page.take("bash")
        assert install in Page("README.md").take("bash")  # test_fleet_page.py runs it
        output = project.run("\n".join(sweep))
    assert "weights.bin\n" in output and "seed 31: epoch 5 of 5\n" in output and "1.png\n2.png\n" in output
    weights = {path.name: (path / "out/weights.bin").read_bytes() for path in project.path("p2p-runs").glob("*/*/")}
    assert set(weights) == {str(n) for n in range(1, 31)}
    assert len(set(weights.values())) == 30 and {len(variants) for variants in weights.values()} == {1_000}


@pytest.mark.campaign("hosts")
def test_named_files_are_stored_listed_downloaded_and_dropped(project):
    project.write({"hex5/weights.bin": "weights\n", "hex5/config.json": "{}\n"})
    assert "models/hex5@1: 2 files" in project.run(
        "p2pctl files put hex5/ models/hex5 --kind model --tag best\n"
        "p2pctl files put hex5/ models/hex5\n"
        "p2pctl files list models/\n"
        "p2pctl files get models/hex5@1 copy\n"
        "p2pctl files put hex5/ models/hex5 --keep 3\n"
        "p2pctl files drop models/hex5@1\n"
    )
    assert project.path("copy/weights.bin").read_text() == "weights\n"


@pytest.mark.campaign("workloads")
@as_member
def test_engines_page(project):
    packages.download("dask[distributed]", "ray")
    packages.download(*pins.PYTORCH)
    with Page("docs/guides/multi-node.md") as page:
        torchrun, dask, ray = page.take("bash")
    assert "328350 with 3 workers" in project.run(dask)
    assert "328350 with 2 nodes" in project.run(ray)
    ranks = sorted(project.run(torchrun).splitlines())
    assert ranks == ["rank 0 of 4", "rank 1 of 4", "rank 2 of 4", "rank 3 of 4"]


def test_function_runs_in_the_environment_at_the_same_place_in_the_home_of_the_host(lab, project):
    call = "import p2p; print(p2p.Client(max_attempts=1, node='box-2').submit(len, b'x' * 200_000).result())"
    project.write({"main.py": call})
    missing = project.attempt("python main.py").stderr
    assert "venv/bin/python: not found" in missing and "Client(python=" in missing
    lab["box-2"].run("python3 -m venv --without-pip venv")
    try:
        assert project.run("python main.py") == "200000\n"
    finally:
        lab["box-2"].run("rm -r venv")


@pytest.mark.campaign("workloads")
def test_python_page(lab, project):
    """The user has created the same environment on every machine, each under a different home directory."""
    libraries = (*LIBRARIES, "submitit", "hydra-core")
    packages.download(*libraries)
    install = f"pip install --python venv {' '.join(libraries)}"
    lab.laptop.run(f"uv {install}")
    uv = f"{packages.node_dependencies()}/bin/uv"
    lab.laptop.run(f"p2pctl fleet run -- '{uv} venv venv && {uv} {install} p2p-fleet/wheels/*.whl'")
    with Page("docs/guides/python.md") as page:
        programs = page.take("python")
    with Page("docs/guides/hydra.md") as page:
        (hydra, submitit), (multirun,) = page.take("python"), page.take("bash")
    for program, expected in zip((*programs, submitit), (*SAID, "'loss': 1.0}]"), strict=True):
        project.write({"train.py": program})
        assert expected in project.run("python train.py")
    project.write({"train.py": hydra})
    assert "train.log" in project.run(multirun)


@pytest.mark.campaign("hosts")
def test_slurm_script_runs_with_a_working_directory(project):
    """The guide's first example needs a shared disk; this is the form that it gives for machines without one."""
    project.write({"job.sh": "#!/bin/bash\n#SBATCH --output=train.out\nsrun cat greeting\n", "greeting": "hi\n"})
    project.run(
        'job=$(p2pctl slurm sbatch --parsable --working-dir . job.sh); p2pctl wait "$job"; p2pctl fetch "$job" out'
    )
    assert project.path("out/train.out").read_text() == "hi\n"
