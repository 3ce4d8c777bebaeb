"""The environment of a job's process, derived from the one that its node was started in."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
import uv

from p2p.startup import import_path
from p2p.worker.machine import job_environment

OWN = f"{job_environment.ROOT}/.venv"


@pytest.mark.parametrize(
    ("prefix", "before", "after"),
    [
        (OWN, {"PATH": f"{OWN}/bin:/usr/bin", "VIRTUAL_ENV": OWN}, {"PATH": "/usr/bin"}),
        (OWN, {"PATH": "/usr/bin:/bin"}, {"PATH": "/usr/bin:/bin"}),
        (
            OWN,
            {"PATH": "/home/ann/torch/bin:/usr/bin", "VIRTUAL_ENV": "/home/ann/torch"},
            {"PATH": "/home/ann/torch/bin:/usr/bin", "VIRTUAL_ENV": "/home/ann/torch"},
        ),
        (
            "/home/ann/torch",
            {"PATH": "/home/ann/torch/bin:/usr/bin", "VIRTUAL_ENV": "/home/ann/torch"},
            {"PATH": "/home/ann/torch/bin:/usr/bin"},
        ),
        ("/opt/pipx/p2p", {"PATH": "/opt/pipx/p2p/bin:/usr/bin"}, {"PATH": "/usr/bin"}),
        (OWN, {"PATH": "/bin", "PYTHONPATH": "/home/ann/lib"}, {"PATH": "/bin", "PYTHONPATH": "/home/ann/lib"}),
        (OWN, {"PATH": "/bin", "P2P_PORT": "1", "RINGRIFT_CLUSTER_AUTH_TOKEN": "s"}, {"PATH": "/bin"}),
        (
            OWN,
            {"PATH": "/bin", "UV": "/bin/uv", "UV_PROJECT_ENVIRONMENT": OWN, "UV_INDEX_URL": "https://pypi.lan"},
            {"PATH": "/bin", "UV_INDEX_URL": "https://pypi.lan"},
        ),
    ],
    ids=[
        "the node's own is active",
        "nothing is active",
        "another one is active",
        "the node was installed into the user's own",
        "pipx",
        "the user's PYTHONPATH",
        "secrets and settings of the node",
        "uv variables of the node's project",
    ],
)
def test_a_job_has_the_environment_of_its_users_shell(
    prefix: str, before: dict[str, str], after: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "prefix", prefix)
    monkeypatch.setattr(sys, "base_prefix", "/usr")
    assert job_environment.environment(before) == after


def run(command: str, env: dict[str, str], cwd: Path) -> str:
    return subprocess.run([command], shell=True, env=env, cwd=cwd, check=True, capture_output=True, text=True).stdout


def test_built_in_commands_are_available_to_jobs(tmp_path: Path) -> None:
    (tmp_path / "json.py").write_text("raise SystemExit('the json of somebody else')")
    tools = job_environment.make_commands(tmp_path / "bin", {"PATH": "/usr/bin:/bin"})
    assert tools is not None
    env = job_environment.environment({"PATH": "/usr/bin:/bin", "PYTHONPATH": "."}, tools)
    assert "Usage: p2pctl" in run("p2pctl --help", env, tmp_path)
    where = run("p2p-python -c 'import coordination; print(coordination.__file__)'", env, tmp_path)
    assert where.startswith(str(job_environment.ROOT))
    assert run("python -c 'import sys; print(sys.prefix)'", env, tmp_path).strip() != sys.prefix
    assert run("uv --version", env, tmp_path).startswith("uv ")
    assert run("uvx --version", env, tmp_path).startswith("uvx ")


def test_a_users_own_uv_comes_first(tmp_path: Path) -> None:
    tools = job_environment.make_commands(tmp_path / "bin", {"PATH": "/usr/bin:/bin"})
    (mine := tmp_path / "mine").mkdir()
    (mine / "uv").write_text("#!/bin/sh\necho mine\n")
    (mine / "uv").chmod(0o755)
    env = job_environment.environment({"PATH": f"{mine}:/usr/bin:/bin", "UV_CACHE_DIR": "/scratch/uv"}, tools)
    assert (run("uv", env, tmp_path), env["UV_CACHE_DIR"]) == ("mine\n", "/scratch/uv")


def test_node_continues_without_uv(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    assert (tools := job_environment.make_commands(tmp_path / "bin", {"PATH": "/bin"})) is not None

    def gone() -> str:
        raise FileNotFoundError("Could not find the uv binary")

    monkeypatch.setattr(uv, "find_uv_bin", gone)
    assert job_environment.make_commands(tmp_path / "bin", {"PATH": "/bin"}) == tools
    assert {path.name for path in tools.iterdir()} == {
        "p2p-call",
        "p2p-engine",
        "p2p-interactive",
        "p2p-mask",
        "p2p-batch",
        "p2p-python",
        "p2pctl",
        "python",
    }
    assert "jobs will not have uv: Could not find the uv binary" in caplog.text


@pytest.mark.parametrize(
    ("packages", "extras", "is_populated"),
    [
        ("numpy", "", False),
        ("numpy threadpoolctl", "", True),
        ("numpy threadpoolctl sklearn", "", False),
        ("numpy threadpoolctl sklearn", "extra dev\n", False),
        ("numpy threadpoolctl sklearn", "extra examples\n", True),
    ],
)
def test_shipped_loop_runs_only_if_its_extra_was_installed(
    packages: str, extras: str, is_populated: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if extras:
        (tmp_path / ".made-for").write_text(f"1 2 /checkout\n{extras}")
    with monkeypatch.context() as patched:
        patched.setattr(sys, "prefix", str(tmp_path))
        patched.setattr("importlib.util.find_spec", lambda name: name in packages.split() or None)
        assert job_environment.can_run_example(job_environment.ROOT / "config/jobs.yaml") is is_populated
        assert job_environment.can_run_example(tmp_path / "jobs.yaml")


@pytest.mark.parametrize(
    ("given", "started"),
    [
        ("~/venv/bin/python ~/as-typed", "/home/ann/venv/bin/python ~/as-typed"),
        ("p2p-call ~/venv/bin/python", "p2p-call /home/ann/venv/bin/python"),
        ("p2p-engine torchrun -- ~/python ~", "p2p-engine torchrun -- /home/ann/python ~"),
        ("p2p-engine dask --", "p2p-engine dask --"),
        ("./~/program -- ~", "./~/program -- ~"),
    ],
)
def test_tilde_is_expanded_in_programs_only(given: str, started: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/ann")
    assert job_environment.command_line(given.split()) == started.split()


def test_tilde_is_expanded_in_search_paths_only(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/ann")
    given = {"PATH": "~/bin:/bin::~", "SEPARATOR": "~"}
    assert job_environment.given_variables(given) == {"PATH": "/home/ann/bin:/bin::/home/ann", "SEPARATOR": "~"}


@pytest.mark.parametrize(
    ("line", "env", "expected"),
    [
        ("uv pip install -r requirements.txt && make", {}, True),
        ("uv pip sync requirements.txt", {"CONDA_DEFAULT_ENV": "base"}, True),
        ("uv venv && uv pip install torch", {}, False),
        ("uv pip install --target lib torch", {}, False),
        ("uv pip install torch", {"VIRTUAL_ENV": "/home/ann/torch"}, False),
        ("uv pip install torch", {"CONDA_DEFAULT_ENV": "torch", "CONDA_PREFIX": "/opt/conda/envs/torch"}, False),
    ],
)
def test_setup_gets_a_venv_if_uv_has_nowhere_to_install(line: str, env: dict[str, str], expected: bool) -> None:
    active = {"VIRTUAL_ENV": "/job/.venv", "PATH": "/job/.venv/bin:/bin"}
    assert job_environment.venv_variables(line, Path("/job"), {"PATH": "/bin", **env}) == (active if expected else {})


def test_git_does_not_search_above_the_job_folders(tmp_path: Path) -> None:
    subprocess.run(["git", "init", "-q", tmp_path], check=True)  # dotfiles in the home folder of a fleet host
    (folder := tmp_path / "data/jobs/a.1").mkdir(parents=True)
    env = job_environment.environment({"PATH": os.environ["PATH"]}, tmp_path / "data/bin")
    assert run("git rev-parse --show-toplevel || echo none", env, folder) == "none\n"
    assert run("git rev-parse --show-toplevel", env, tmp_path) == f"{tmp_path}\n"


@pytest.mark.parametrize("is_venv", [False, True])
def test_pip_needs_a_venv_if_the_node_reuses_packages_of_a_base_python(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_venv: bool
) -> None:
    if is_venv:
        (tmp_path / "pyvenv.cfg").touch()
    monkeypatch.setattr(job_environment, "_sites", lambda: [OWN, f"{tmp_path}/lib/python3/site-packages"])
    monkeypatch.setattr(sys, "base_prefix", str(tmp_path))
    assert ("PIP_REQUIRE_VIRTUALENV" in job_environment.environment({}, tmp_path / "bin")) is not is_venv


def test_tilde_is_expanded_in_the_working_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/ann")
    assert [job_environment.folder(cwd) for cwd in ("~/runs", "~", "/data/~", None)] == [
        "/home/ann/runs",
        "/home/ann",
        "/data/~",
        None,
    ]


@pytest.mark.parametrize("start", [["-m", "p2p"], ["scripts/p2p_orchestrator.py"]], ids=["p2pctl", "a node"])
@pytest.mark.system
def test_modules_in_the_cwd_and_pythonpath_do_not_shadow_imports(start: list[str], tmp_path: Path) -> None:
    for name in ("json", "random", "queue", "config"):
        (tmp_path / f"{name}.py").write_text(f"raise SystemExit('{name} of somebody else')")
    words = [str(job_environment.ROOT / word) if "/" in word else word for word in start]
    flags = ["-P"] if start[0] == "-m" else []
    for given in (".", str(tmp_path)):
        done = subprocess.run(
            [sys.executable, *flags, *words, "--help"],
            cwd=tmp_path,
            env={**os.environ, "PYTHONPATH": given, "COLUMNS": "80"},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr


def test_an_installed_release_comes_before_the_packages_that_it_shares(monkeypatch: pytest.MonkeyPatch) -> None:
    """With `p2pctl fleet`, a new release shares the packages of the existing Python, which may include an older
    release."""
    mine, shared = "/opt/new/lib/python3/site-packages", "/opt/old/lib/python3/site-packages"
    monkeypatch.setattr(import_path, "__file__", f"{mine}/p2porchestrator/p2p/startup/import_path.py")
    monkeypatch.setattr(sys, "path", ["/home/ann/lib", "/usr/lib/python3", mine, shared])
    monkeypatch.setenv("PYTHONPATH", "/home/ann/lib")
    import_path.put_project_first()
    assert sys.path == [f"{mine}/p2porchestrator", "/usr/lib/python3", mine, shared, "/home/ann/lib"]
