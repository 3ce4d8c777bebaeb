"""A generated script is submitted through each entrance. Either its kept paths equal those of the shell, or its job
fails and names what is missing. ``P2P_CAMPAIGN=N`` runs N seeds."""

import json
import os
import random
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from p2p import Client
from tests.support.inside import p2pctl

SEEDS = [
    seed if seed < 10 else pytest.param(seed, marks=pytest.mark.campaign("properties"))
    for seed in range(int(os.environ.get("P2P_CAMPAIGN", "100")))
]
UPLOAD = {"given.txt": "given\n", "data/rows": "1\n2\n", "todo": "one item\n"}
SIZES = (0, 7, 200_000, 5_000_000)
RECORDS = f"{sys.executable} -c 'for n in range(40): print(n, 20000 * \"x\")'"


class Script:
    """Writes below `out` and beside it."""

    def __init__(self, draw):
        self.draw, self.files = draw, ["given.txt", "data/rows"]
        self.lines = ["set -e", "mkdir -p out/deep scratch", "echo first > out/first"]
        steps = [self.write, self.write, self.pipeline, self.link, self.link, self.link_to_folder, self.other]
        for number in range(draw.randint(4, 12)):
            self.lines.append(draw.choice(steps)(f"{draw.choice(['out/', 'out/deep/', 'scratch/', ''])}p{number}"))

    def write(self, path):
        self.files.append(path)
        return f"yes {path} | head -c {self.draw.choice(SIZES)} > {path}"

    def pipeline(self, path):
        self.files.append(path)
        return f"{RECORDS} | sort -r | cksum > {path}"

    def link(self, path):
        target = self.draw.choice(self.files)
        self.files.append(path)
        return f'ln -s {self.draw.choice(["-r ", ""])}"$PWD/{target}" {path}'

    def link_to_folder(self, path):
        name = f"{self.draw.choice(['out', 'scratch'])}/step-{len(self.lines)}"
        return f"mkdir {name}; echo weights > {name}/model; ln -s model {name}/last; ln -sr {name} {path}"

    def other(self, path):
        choices = [f"mkdir {path}", f"mkfifo {path}", "echo more >> given.txt", "[ ! -e todo ] || mv todo out/done"]
        return self.draw.choice([*choices, "mkdir -p .cache; echo cached > .cache/entry"])


def contents(top, folder=""):
    """What a program reads below a folder, through any links."""
    found = {}
    for path in (top / folder).iterdir():
        name = os.path.relpath(path, top)
        if path.is_dir():
            found |= contents(top, name) or {name: "empty folder"}
        elif path.is_file():
            found[name] = path.read_bytes()
        elif path.is_symlink():
            found[name] = "dead link"
    return found


def by_submit(node, project, outputs):
    flags = [word for path in outputs for word in ("--output", path)]
    return p2pctl("submit", "--working-dir", project, "--cpus", 0.1, *flags, "--", "sh", "job.sh", via=node).id


def by_sbatch(node, project, outputs):
    flags = ["--working-dir", project, "--output", "slurm-%j.out", *(f"--outputs={path}" for path in outputs)]
    return p2pctl("slurm", "sbatch", "--parsable", *flags, "job.sh", via=node, cwd=project).out.strip()


def by_file(node, project, outputs):
    job = {"command": ["sh", "job.sh"], "working_dir": str(project), "outputs": outputs, "requires": {"cpus": 0.1}}
    (file := project.with_name("job.json")).write_text(json.dumps(job))
    return p2pctl("submit", "--file", file, via=node).id


def by_http(node, project, outputs):
    root = Client(node.url, working_dir=project).folder_version({}).fields["working_dir"]
    return node.submit(command=["sh", "job.sh"], working_dir=root, outputs=outputs, requires={"cpus": 0.1})


def by_client(node, project, outputs):
    return Client(node.url, working_dir=project).submit(["sh", "job.sh"], outputs=outputs, cpus=0.1).id


ENTRANCES = (by_submit, by_sbatch, by_file, by_http, by_client)


@pytest.mark.parametrize("seed", SEEDS)
def test_kept_paths_equal_those_of_a_shell_or_the_job_names_what_is_missing(running_node, tmp_path: Path, seed):
    draw, project = random.Random(seed), tmp_path / "project"
    script = "\n".join(["#!/bin/sh", *Script(draw).lines, ""])
    for name, text in (UPLOAD | {"job.sh": script}).items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)
    outputs = draw.choice([[], [], [], ["out"], ["out"], ["out", "misspelt"]])
    before, shell = contents(project), shutil.copytree(project, tmp_path / "shell")
    subprocess.run(["sh", "job.sh"], cwd=shell, check=True)
    written = {path: content for path, content in contents(shell).items() if before.get(path) != content}
    expected = {path: written[path] for path in written if path.startswith("out/" if outputs else "")}
    expected.pop(".cache/entry", None)

    job = ENTRANCES[seed % len(ENTRANCES)](running_node, project, outputs)
    waited = p2pctl("wait", job, via=running_node)
    fetched = p2pctl("fetch", job, tmp_path / "fetched", via=running_node)
    kept = {path: content for path, content in contents(tmp_path / "fetched").items() if not path.startswith("slurm-")}
    assert kept == expected, script
    assert bool(waited.code) == bool(fetched.code) == ("misspelt" in outputs), waited.out + fetched.err
    assert ("'misspelt'" in waited.out) == ("misspelt" in outputs)
