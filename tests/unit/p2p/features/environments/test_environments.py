"""Environments are built by the real installers, once for all nodes, and no job can change them for another."""

from __future__ import annotations

import os
import platform

import pytest

from p2p.features.environments import host, installers, uv_run
from p2p.features.environments.host import Python
from p2p.features.environments.worker import SetupFailed
from p2p.runner.client import AttemptReport
from p2p.worker.folders import overlays
from p2p.worker.inputs import copies
from p2p.worker.lifecycle.results import result_of
from tests.support.platforms.programs import from_conda, needs
from tests.support.servers.package_index import Index, make_source_package, make_wheel

PROJECT = '[project]\nname = "x"\nversion = "0"\nrequires-python = ">=3.11"\ndependencies = ["tiny"]\n'
REQUIREMENTS = {"environment": "requirements.txt"}


@pytest.fixture(autouse=True)
def index(tmp_path, monkeypatch):
    (folder := tmp_path / "index").mkdir()
    for name in ("tiny", "other"):
        make_wheel(folder, name)
    make_source_package(folder)
    with Index(folder) as index:
        monkeypatch.setenv("UV_DEFAULT_INDEX", index.url)
        for name in ("PIP_FIND_LINKS", "PIP_EXTRA_INDEX_URL"):  # or every environment would get and compile pip
            monkeypatch.setenv(name, "")
        monkeypatch.delenv("UV_CACHE_DIR", raising=False)
        yield index


async def test_requirements_are_installed_once_for_all_nodes(make_node, index):
    first, second = make_node("n1"), make_node("another-node")
    for node in (first, second):
        node.project |= {"requirements.txt": "tiny\r\n".encode("utf-16"), f"{node.folder.name}.py": "import tiny"}
        said = await node.run(f"tiny; python {node.folder.name}.py; echo $VIRTUAL_ENV", **REQUIREMENTS)
        assert said == "WORK/.venv\nWORK/.venv"
    assert (first.builds, second.builds, index.downloads()) == (1, 0, {"tiny-1.0-py3-none-any.whl": 1})


async def test_included_requirements_file_belongs_to_the_definition(node):
    for name in ("tiny", "other"):
        node.project |= {"requirements.txt": "-r deps/more.txt", "deps/more.txt": name}
        assert await node.run("ls .venv/bin | grep -x -e tiny -e other", **REQUIREMENTS) == name


@pytest.mark.parametrize("mode", ["copy", "overlay"])
async def test_job_can_patch_its_environment_without_changing_it_for_others(node, mode, monkeypatch, tmp_path):
    if mode == "overlay" and (problem := overlays.probe(tmp_path / "index", tmp_path / "probe")):
        pytest.skip(problem)
    monkeypatch.setattr(copies, "REUSED_BYTES", 0)
    node.project["requirements.txt"] = "tiny"
    job, show = {**REQUIREMENTS, "env": {"P2P_INPUT_MODE": mode}}, "python -c 'import tiny; print(tiny.NAME)'"
    patch = 'for file in .venv/lib/*/site-packages/tiny.py; do echo "NAME = 2" >> $file; done; uv pip install -q other'
    assert await node.run(f"{patch}; {show}", **job) == "2"
    assert await node.run(f"{show}; test ! -e .venv/bin/other", **job) == "tiny"
    assert "code object from" in await node.run("python -B -v -c 'import tiny' 2>&1 | grep 'tiny.*pyc'", **job)
    assert bool(list(node.folder.glob("jobs/job-3.1/work/.venv/lib/*/site-packages/tiny.py"))) == (mode == "copy")


async def test_lock_file_that_a_build_wrote_causes_no_second_build(make_node):
    first, second = make_node("n1"), make_node("another-node")
    project = first.project = second.project = {"pyproject.toml": PROJECT}
    show_lock, has_other = ["uv", "run", "cat", "uv.lock"], ["uv", "run", "test", "-e", ".venv/bin/other"]
    for builds, definition in enumerate([PROJECT, PROJECT.replace('"tiny"', '"tiny", "other"')], 1):
        project["pyproject.toml"] = definition
        project["uv.lock"] = lock = (await first.start(first.job(show_lock))).stdout
        for node in (first, second):
            assert (await node.start(node.job(show_lock))).stdout == lock
        assert (first.builds, second.builds) == (builds, 0)
    await first.run(has_other)
    project["uv.lock"] += "# edited"
    await first.run(has_other)
    assert first.builds == 3


async def test_uploaded_lock_file_is_not_written_again(node, monkeypatch):
    node.project["pyproject.toml"] = PROJECT
    node.project["uv.lock"] = (await node.start(node.job(["uv", "run", "cat", "uv.lock"]))).stdout
    install = node.setup.install

    async def install_after_backdating(job, *arguments):
        os.utime(job.work / "uv.lock", (1000, 1000))
        await install(job, *arguments)

    monkeypatch.setattr(node.setup, "install", install_after_backdating)
    assert await node.run(["uv", "run", "stat", "-c", "%Y", "uv.lock"]) == "1000"


async def test_uv_run_needs_no_index_after_the_first_job(node, index):
    node.project |= {"pyproject.toml": f'{PROJECT}[project.optional-dependencies]\nmore = ["other"]\n'}
    for number in (1, 2):
        index.asked.clear()
        node.project |= {"sub/train.py": f"import tiny, other; print({number})", f"new{number}.py": ""}
        command = ["uv", "run", "--extra", "more", "train.py"]
        assert await node.run(command, cwd="sub", env={"SEED": str(number)}) == str(number)
    assert (node.builds, index.asked) == (1, {})


async def test_installed_project_is_imported_from_the_jobs_folder(node):
    backend = '[build-system]\nrequires = ["uv_build"]\nbuild-backend = "uv_build"\n'
    for number in (1, 2):
        node.project |= {"pyproject.toml": PROJECT + backend, "src/x/__init__.py": f"print({number}, __file__)"}
        assert await node.run(["uv", "run", "python", "-c", "import x"]) == f"{number} WORK/src/x/__init__.py"
    assert node.builds == 1


async def test_script_with_inline_dependencies_is_keyed_by_them(node, index):
    for number in (1, 2):
        index.asked.clear()
        node.project["s.py"] = f'# /// script\r\n# dependencies = ["tiny"]\r\n# ///\r\nimport tiny; print({number})'
        assert await node.run(["uv", "run", "s.py"]) == str(number)
    assert (node.builds, index.asked, list(node.folder.glob("uv-cache/environments*/*"))) == (1, {}, [])


async def test_package_that_is_built_from_source_depends_on_all_variables(node):
    node.project["requirements.txt"] = "flavoured"
    for flavour in ("cpu", "cu121", "cpu"):
        show = "python -c 'import flavoured; print(flavoured.FLAVOUR)'"
        assert await node.run(show, env={"FLAVOUR": flavour}, **REQUIREMENTS) == flavour
    assert node.builds == 2


async def test_setup_runs_in_the_environment_and_may_add_to_it(node):
    node.project["requirements.txt"] = "tiny"
    setup = "uv pip install -q other && tiny > made"
    assert await node.run("cat made; other; tiny", setup=setup, **REQUIREMENTS) == "WORK/.venv\n" * 2 + "WORK/.venv"
    assert await node.run("ls .venv/bin | grep -x -e tiny -e other", **REQUIREMENTS) == "tiny"


async def test_failures_name_their_cause(node):
    with pytest.raises(SetupFailed, match=r"'requirements\.txt' is not in the uploaded working directory"):
        await node.run(**REQUIREMENTS)
    node.project |= {"requirements.txt": "absent", "pyproject.toml": PROJECT.replace("tiny", "absent")}
    cause = r"^requirements\.txt, line 1 .*No solution found.*absent.*its environment requirements\.txt failed.*\)$"
    with pytest.raises(SetupFailed, match=cause):
        await node.run(**REQUIREMENTS)
    done = await node.start(job := node.job(["uv", "run", "train.py"]))
    assert done.returncode == 1 and "absent" in done.stderr, "uv run fails as it does in a shell"
    ended = {"state": "exited", "started_ms": 1, "reason": "exit", "exit_code": 1}
    for stderr, start in ((done.stderr.strip(), "No solution found"), ("its own error", "its own error")):
        report = AttemptReport(job=job.id, attempt=1, error=f"exit code 1: {stderr}", **ended)
        assert result_of(node.allocations, report, job).error.startswith(f"exit code 1: {start}")


@pytest.mark.campaign("variants")
async def test_conda_environment_works_at_another_path_on_another_node(make_node):
    needs("micromamba")
    code = "import ssl, sys; print(sys.prefix, ssl.get_default_verify_paths().openssl_cafile)"
    script = f"python -c '{code}'; echo $A"
    nodes = make_node("n1"), make_node("another-node")
    for node in nodes:
        node.project["environment.yml"] = "channels: [conda-forge]\ndependencies: [python=3.12]\nvariables: {A: b}\n"
        prefix, certificates, variable = (await node.run(script, environment="environment.yml")).split()
        assert (prefix, variable) == ("WORK/.venv", "b")
        assert os.path.normpath(certificates) == f"{node.folder}/jobs/job-1.1/work/.venv/ssl/cert.pem"
        node.work.tidy()
        assert not (node.folder / "jobs/job-1.1/work/.venv/bin/python3.12").exists()
    assert [node.builds for node in nodes] == [1, 0]


async def test_pixi_environment_is_built_once_for_all_nodes(make_node, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(from_conda(tmp_path / "pixi", "pixi")), prepend=os.pathsep)
    nodes = make_node("n1"), make_node("n2")
    subdir = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}[platform.machine()]
    manifest = f'[workspace]\nchannels = ["conda-forge"]\nplatforms = ["{subdir}"]\n[dependencies]\njq = "*"\n'
    for node in nodes:
        node.project["pixi.toml"] = manifest
        said = await node.run("command -v jq; jq -n '6 * 7'", environment="pixi.toml")
        assert said.split() == ["WORK/.pixi/envs/default/bin/jq", "42"]
    assert [node.builds for node in nodes] == [1, 0]


@pytest.mark.parametrize(
    "line", ["uv run --upgrade a.py", "uv run --isolated a.py", "uv run", "uv run --extra", "uv sync", "uvx ruff"]
)
def test_other_uv_commands_are_left_alone(line):
    assert uv_run.parse(line.split()) is None


def test_options_of_uv_run_are_divided():
    run = uv_run.parse(
        ["uv", "run", "--locked", "--extra=gpu", "--with", "rich", "--project", "sub", "-m", "a", "--extra", "b"]
    )
    assert run.for_sync == ["--locked", "--extra", "gpu", "--project", "sub"]
    assert (run.for_run, run.program) == (["--with", "rich", "--project", "sub", "-m"], ["a", "--extra", "b"])


async def test_uv_does_not_search_for_a_python_that_is_at_the_same_path(make_node, monkeypatch):
    monkeypatch.delattr(host.Pythons, "_available")  # it takes seconds with pyenv
    for node in (make_node("n1"), make_node("n2")):
        node.project["requirements.txt"] = "tiny"
        await node.run("tiny", **REQUIREMENTS)


def test_environment_takes_another_patch_release_of_python_unless_one_is_pinned():
    wanted, near, far = Python("/a", "311", "3.11.7"), Python("/b", "311", "3.11.2"), Python("/a", "312", "3.12.1")
    assert host.choose(wanted, [far, near], exact=False) == near
    assert host.choose(wanted, [far, near], exact=True) is None


def test_uv_gets_the_index_of_pip(tmp_path):
    (tmp_path / "pip.conf").write_text("\ufeff[global]\nindex_url = https://mirror.example/a%20b\n")
    env = {"HOME": str(tmp_path), "PIP_CONFIG_FILE": str(tmp_path / "pip.conf"), "PIP_EXTRA_INDEX_URL": "a\nb"}
    found = installers.from_pip(env)
    assert (found["UV_INDEX_URL"], found["UV_EXTRA_INDEX_URL"]) == ("https://mirror.example/a%20b", "a b")
    assert "UV_INDEX_URL" not in installers.from_pip(env | {"UV_DEFAULT_INDEX": "own"})
