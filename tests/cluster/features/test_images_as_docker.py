"""Images that run as with ``docker run``, which is the reference, and the files that jobs write in an image."""

from __future__ import annotations

import os
import signal
import subprocess
import zipfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import pytest

from p2p import Client
from tests.cluster.access.test_job_user import USER, public, public_python
from tests.cluster.features.test_containers import FOREVER, Registries, Site, processes_of, registries, site
from tests.support.nodes import wait_until
from tests.support.patience import HUNG
from tests.support.platforms import containers, dockerfiles
from tests.support.platforms.dockerfiles import Dockerfile
from tests.support.secured import log_of, secured_node

__all__ = ["public", "registries", "site"]  # fixtures
campaign = pytest.mark.campaign("libraries")
Publish = Callable[..., str]
IN_CI = ("nvidia-cuda", "shell-form-with-volume")
OTHERS = (
    *("tool-with-tini", "gosu", "python-slim", "python-without-workdir"),
    *("huggingface-space", "uv-project", "micromamba", "vllm"),
)
LIMITS = ("--ulimit=nofile=1024:1024", "--ulimit=nproc=4096:4096")  # this machine may not allow the engine's own


@pytest.fixture(scope="module")
def publish(registries: Registries) -> Iterator[Publish]:
    """Takes the name of a popular image, or any name with a Dockerfile. Returns the reference."""
    with ExitStack() as held:
        python = cache(lambda: held.enter_context(dockerfiles.python_layers()))

        def publish(name: str, given: Dockerfile | None = None) -> str:
            file = given or dockerfiles.popular()[name]
            file.publish(registries.storage, f"{name}:1", python() if file.has_python else ())
            return f"{registries.public}/{name}:1"

        yield publish


def files_in(folder: Path) -> dict[str, str]:
    found = (path for path in folder.rglob("*") if path.is_file() and not path.is_symlink())
    names = (str(path.relative_to(folder)) for path in found)
    return {name: (folder / name).read_text() for name in names if name[0] != "." and "__pycache__" not in name}


def fetched(site: Site, job: str, folder: Path) -> dict[str, str]:
    site.p2pctl("fetch", job, folder)
    return files_in(folder)


def by_engine(site: Site, image: str, file: Dockerfile, scratch: Path) -> tuple[int, str, dict[str, str]]:
    """The exit code, the output, and the new files in the working directory."""
    command = [site.engine.name, "run", "--name=reference", "--network=none", *LIMITS, image, *file.arguments]
    done = subprocess.run(command, env=os.environ | site.engine.variables, capture_output=True, text=True, check=False)
    workdir = file.config.get("WorkingDir", "")
    scratch.mkdir()
    site.engine.run("cp", f"reference:{workdir}/." if workdir else "reference:/src", str(scratch))
    for volume in file.config.get("Volumes", ()):
        site.engine.run("cp", f"reference:{volume}/.", str(scratch / os.path.relpath(volume, workdir)))
    site.engine.run("rm", "--volumes", "reference")
    baked = {os.path.relpath(f"/{name}", workdir or "/") for name in (*file.files, *file.of_user)}
    return done.returncode, done.stdout, {name: text for name, text in files_in(scratch).items() if name not in baked}


@pytest.mark.parametrize("name", [*IN_CI, *(pytest.param(name, marks=campaign) for name in OTHERS)])
def test_run_gives_the_result_of_the_engine(site: Site, publish: Publish, tmp_path: Path, name: str) -> None:
    file, image = dockerfiles.popular()[name], publish(name)
    code, out, files = by_engine(site, image, file, tmp_path / "reference")
    assert out and files
    (project := tmp_path / "project").mkdir()
    said = site.p2pctl("run", "--image", image, "--", *file.arguments, cwd=project)
    if "WorkingDir" not in file.config:  # the one known difference: / cannot be the job's own directory
        out = out.replace("/ ", f"{said.out.split()[0]} ", 1)
    assert (said.code, said.out, files_in(project)) == (code, out, files), said.err
    assert ("command is ignored" in said.err) == ("ignored" in file.arguments)
    assert "the container" not in said.err


def test_plain_mode_keeps_outputs_in_the_image_and_names_what_it_skips(
    site: Site, publish: Publish, tmp_path: Path
) -> None:
    script = "./train.sh; echo > /opt/other.pt; exit 1"
    record = site.finish(script, image=publish("nvidia-cuda"), cwd="/workspace", outputs=["out"])
    assert record["out"] == "cwd=/workspace home=/root env= arguments= base=baked\n"
    assert fetched(site, record["id"], tmp_path) == {"out/base": "baked", "out/model": "weights \n"}
    warnings = {warning["code"]: warning for warning in record["warning_details"]}
    assert len(record["warnings"]) == 2
    assert (
        "without the image's ENTRYPOINT '/opt/nvidia/entrypoint.sh' (--image-mode docker"
        in warnings["image"]["message"]
    )
    assert warnings["files_outside"]["fields"]["paths"] == ["/opt/other.pt"]


@campaign
def test_inputs_and_outputs_are_anywhere_and_are_restored(site: Site, publish: Publish, tmp_path: Path) -> None:
    (tmp_path / "data.txt").write_text("stored\n")
    assert site.p2pctl("files", "put", tmp_path / "data.txt", "single").code == 0
    script = """set -e
        [ "$P2P_ATTEMPT" = 1 ] || { cat /input/a b /output/1 /srv/tool/ckpt/2 /opt/ml/3.pt out/4; echo "$@"; exit; }
        echo 1 > /output/1; rm -rf /srv/tool/ckpt; mkdir /srv/tool/ckpt; echo 2 > /srv/tool/ckpt/2
        echo 3 > /opt/ml/new; mv /opt/ml/new /opt/ml/3.pt; mkdir out; echo 4 > out/4
        test -x /srv/tool/train.sh; exit 1"""
    record = site.finish(
        "",
        command=["sh", "-c", script],
        image=publish("tool-with-tini"),
        image_mode="no-entrypoint",
        inputs={"/input/a": "single", "/data/b": "single"},
        outputs=["/output", "/srv/tool/ckpt", "/opt/ml/3.pt", "/data/out"],
        resume_with="--from /srv/tool/ckpt/*",
        max_attempts=2,
        retry_backoff_seconds=0,
    )
    assert record["out"].split() == ["stored", "stored", "1", "2", "3", "4", "--from", "/srv/tool/ckpt/2"], record
    expected = {"output/1": "1\n", "srv/tool/ckpt/2": "2\n", "opt/ml/3.pt": "3\n", "out/4": "4\n"}
    assert fetched(site, record["id"], tmp_path / "got") == expected


@campaign
def test_link_in_the_image_is_not_followed_on_the_node(site: Site, publish: Publish, tmp_path: Path) -> None:
    image = publish("linked", Dockerfile({"WorkingDir": "/app"}, {"app/out": f"-> {tmp_path}"}))
    record = site.finish("true", image=image, image_mode="docker", outputs=["out"])
    assert f"'out' cannot be kept, because it leads to '{tmp_path}'" in record["error"]


@campaign
def test_files_in_the_root_are_kept_without_a_workdir(site: Site, tmp_path: Path) -> None:
    script = "echo 1 > near; echo 2 > /far; mkdir /new; echo 3 > /new/3; echo 4 > /app/4"
    said = site.p2pctl("run", "--image", site.image, "--image-mode", "no-entrypoint", "sh", "-c", script, cwd=tmp_path)
    assert files_in(tmp_path) == {"near": "1\n", "far": "2\n", "new/3": "3\n", "app/4": "4\n"}, said.err
    assert "no snapshot covered" in said.err


@campaign
def test_project_is_placed_over_the_workdir(site: Site, publish: Publish, tmp_path: Path) -> None:
    (tmp_path / "out").mkdir()
    (tmp_path / "out/base").write_text("edited")
    for options in ((), ("--cwd", "/workspace")):
        said = site.p2pctl("run", "--image", publish("nvidia-cuda"), *options, cwd=tmp_path)
        assert "cwd=/workspace home=/root env=cuda arguments=cmd base=edited" in said.out, said.err
        assert files_in(tmp_path) == {"out/base": "edited", "out/model": "weights cmd\n"}


@campaign
def test_grid_with_code_in_the_image_resumes(site: Site, publish: Publish, tmp_path: Path) -> None:
    """The program is not root, and overwrites a file of the image. The node restarts before the jobs are killed."""
    script = f"""#!/bin/sh
        set -e; if [ "$(cat state)" = saved ]; then echo "$1" >> ckpt/last.pt; echo done > state; exit; fi
        mkdir ckpt; echo first > ckpt/last.pt; echo saved > state; {FOREVER}"""
    gosu = dockerfiles.popular()["gosu"]
    file = gosu._replace(of_user={"app/": 0o750, "app/train.sh": script, "app/state": "new", "app/other": "code"})
    words = ("run", "--working-dir", "none", "--cpus", "0.1", "--grid", "n=a,b", "--image", publish("resuming", file))
    array = site.p2pctl(*words, "--detach", "--", "./train.sh", "{n}", cwd=tmp_path).id
    members = [f"{array}.{index}" for index in (1, 2)]
    for job in members:
        wait_until(lambda job=job: site.node.request("GET", f"/jobs/{job}")[1].get("snapshot"))
    site.node.kill()
    site.node.start()
    for job in members:
        site.node.wait_for(job, "running")
        next(process for process in processes_of(job) if process.name() == "train.sh").send_signal(signal.SIGKILL)
    said = site.p2pctl("run", "--attach", array, cwd=tmp_path)
    got = {name.split("/", 2)[2]: text for name, text in files_in(tmp_path).items()}
    expected = {
        "1/ckpt/last.pt": "first\na\n",
        "2/ckpt/last.pt": "first\nb\n",
        "1/state": "done\n",
        "2/state": "done\n",
    }
    assert (said.code, got) == (0, expected), said.err


@campaign
def test_exec_gets_the_activation_and_a_stop_sends_the_signal_of_the_image(site: Site, publish: Publish) -> None:
    cuda = dockerfiles.popular()["nvidia-cuda"]
    image = publish("interrupted", cuda._replace(config={**cuda.config, "StopSignal": "SIGINT"}))
    job = site.start(
        "trap 'echo INT; exit' INT; echo ready; while :; do sleep 1000 & wait; done",
        image=image,
        image_mode="docker",
        grace_seconds=2,
    )
    assert site.p2pctl("jobs", "exec", job, "--", "sh", "-c", 'echo "$ACTIVE $(pwd -P)"').out == "cuda /workspace\n"
    site.p2pctl("cancel", job)
    wait_until(lambda: not site.engine.containers())
    assert log_of(site.node, job).split()[-2:] == ["ready", "INT"]


@campaign
def test_commands_of_the_node_work_with_an_entry_point(site: Site, publish: Publish, tmp_path: Path) -> None:
    """The entry point activates an environment, and then starts a program. torchrun is a stand-in."""
    said = site.p2pctl("jobs", "shell", "--image", publish("gosu"), "--image-mode", "docker", stdin="ls; exit 3\n")
    assert (said.code, "train.sh" in said.out) == (3, True), said.err
    with pytest.MonkeyPatch.context() as patch:
        for name, value in site.login.items():
            patch.setenv(name, value)
        client = Client(site.node.url, working_dir=None, image=publish("micromamba"), image_mode="docker")
        assert client.submit(eval, "__import__('sys').prefix").result(HUNG) == "/opt/envs/ml"
    mamba, packages = dockerfiles.popular()["micromamba"], f"opt/envs/ml/{dockerfiles.SITE}"
    config = {**mamba.config, "Entrypoint": [*mamba.config["Entrypoint"], "python", "t.py"]}
    torch = "import os, sys; os.execvp('python', sys.argv[sys.argv.index('--no-python') + 1 :])"
    files = {**mamba.files, f"{packages}/torch.py": torch}
    image = publish("torch", mamba._replace(config=config, files=files))
    said = site.p2pctl("run", "--image", image, "--torchrun", "--", "--lr", "1", cwd=tmp_path)
    assert said.out == "/tmp /home/app /opt/envs/ml ['mylib', 'pip'] ['--lr', '1']\n", said.err


@campaign
@pytest.mark.parametrize(
    ("name", "mode"),
    [("vllm", "plain"), ("uv-project", "docker"), ("micromamba", "docker"), ("huggingface-space", "docker")],
)
def test_setup_adds_packages_to_those_of_the_image(
    site: Site, publish: Publish, tmp_path: Path, name: str, mode: str
) -> None:
    with zipfile.ZipFile(tmp_path / "added-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("added.py", "import mylib")
        wheel.writestr("added-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: added\nVersion: 1\n")
        wheel.writestr("added-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("added-1.dist-info/RECORD", "")
    setup = "pip install --no-index *.whl && python -c 'import added'"
    options = ("--image", publish(name), "--image-mode", mode, "--setup", setup)
    said = site.p2pctl("run", *options, "--", "python", "-c", "import added", cwd=tmp_path)
    assert said.code == 0, said.err
    assert not (tmp_path / ".local").exists()


@campaign
def test_job_user_gets_the_private_home_and_directory_of_root(publish: Publish, public: Path, tmp_path: Path) -> None:
    files = {"root/": 0o700, "root/.local/package": "private\n", "app/": 0o700, "app/out/base": "baked\n"}
    image = publish("of-root", Dockerfile({"WorkingDir": "/app", "Volumes": {"/app/out": {}}}, files))
    node = secured_node(public / "installation", work={"job_user": USER})
    node.prefix = ["sh", "-c", f'shift; exec {public_python(public / "venv")} "$@"', "sh"]
    with containers.engine("podman") as engine:
        node.environment = engine.variables | {"XDG_STATE_HOME": str(public), "HOME": str(public / "private")}
        with node:
            script = "cat made ~/.local/package out/base > out/model; id -u > id"
            options = ("--image", image, "--setup", "cp ~/.local/package made")
            said = Site(node, engine, image).p2pctl("run", *options, "sh", "-ec", script, cwd=tmp_path)
    expected = {"out/model": "private\nprivate\nbaked\n", "id": "65534\n", "made": "private\n"}
    assert (said.code, files_in(tmp_path)) == (0, expected), said.err
