"""The files that conda and its relatives write. Most layouts use a channel in a folder, whose URL is ``@CHANNEL@``."""

from __future__ import annotations

import os
import shlex
import sys
from dataclasses import replace

import pytest
import yaml

from p2p.features.environments.worker import SetupFailed
from tests.support.platforms.programs import from_conda, needs
from tests.support.warning_texts import text_of
from tests.unit.p2p.features.environments.layouts.channels import SUBDIR
from tests.unit.p2p.features.environments.layouts.comparison import BUILD_SYSTEM, Layout, each

CREATE = "micromamba create --quiet --yes --prefix ./.venv"
ACTIVATED = {"python": 'CONDA_PREFIX="$PWD/.venv" "$PYTHON"'}
OLD_SOLVER = {"conda:mesh": "1.0 h1_0 lab", "conda:solver": "1.0 h1_0 lab"}
EXPORT = """\
name: base
channels:
  - @CHANNEL@
  - nodefaults
dependencies:
  - mesh=1.0=h1_0
  - solver=1.0=h1_0
variables:
  MESH_THREADS: '2'
prefix: /home/someone/miniconda3
"""
URLS = f"@EXPLICIT\n@CHANNEL@/{SUBDIR}/solver-1.0-h1_0.tar.bz2\n@CHANNEL@/{SUBDIR}/mesh-1.0-h1_0.tar.bz2\n"
LOCK = {
    "version": 1,
    "metadata": {"platforms": [SUBDIR, "osx-arm64"], "channels": [{"url": "@CHANNEL@", "used_env_vars": []}]}
    | {"sources": ["environment.yml"], "content_hash": {SUBDIR: "0", "osx-arm64": "0"}},
    "package": [
        {"name": name, "version": "1.0", "manager": "conda", "platform": subdir, "dependencies": {}, "category": "main"}
        | {"url": f"@CHANNEL@/{subdir}/{name}-1.0-h1_0.tar.bz2", "hash": {"md5": f"@{name}@"}, "optional": False}
        for name in ("mesh", "solver")
        for subdir in (SUBDIR, "osx-arm64")
    ],
}
ADD_HASHES = f"""\
channel=@CHANNEL@
for name in mesh solver; do
  sed -i "s/@$name@/$(md5sum < "${{channel#file://}}/{SUBDIR}/$name-1.0-h1_0.tar.bz2" | cut -c-32)/" conda-lock.yml
done"""


def layout(name: str, file: str, text: str, **fields) -> Layout:
    usual = {"files": {file: text}, "reference": f"{CREATE} --file {file}", "expected": OLD_SOLVER, **ACTIVATED}
    return Layout(name=name, job={"environment": file}, **(usual | fields))


EXPORTED = layout("conda env export", "environment.yml", EXPORT)  # after facebookresearch/dinov2's conda.yaml
LOCAL = (
    EXPORTED,
    layout(  # after the files of repositories whose authors use PowerShell, such as daveshap/raven
        "export in UTF-16",
        "environment.yml",
        EXPORT,
        prepare="cp environment.yml plain.yml; sed 's/$/\\r/' plain.yml | iconv -t UTF-16 > environment.yml",
        reference=f"{CREATE} --file plain.yml",
    ),
    layout(
        "export named like a lock file", "env-lock.yml", EXPORT, reference=f"cp env-lock.yml a.yml; {CREATE} -f a.yml"
    ),
    layout("conda list --explicit", "spec-file.txt", URLS),  # after conda's guide to identical environments
    layout(  # after the requirements.txt of many papers' repositories, with the channel in the project
        "conda list --export and .condarc",
        "requirements.txt",
        "",
        files={
            "requirements.txt": "# $ conda create --name <env> --file <this file>\nmesh=1.0=h1_0\nsolver=1.0=h1_0\n",
            ".condarc": "channels: ['@CHANNEL@']\nssl_verify: /Users/someone/ca.pem\n",
        },
        reference=f"{CREATE} --channel @CHANNEL@ --file requirements.txt",
    ),
    layout("conda-lock", "conda-lock.yml", yaml.safe_dump(LOCK), prepare=ADD_HASHES),  # after pangeo-docker-images
)


@pytest.fixture
def comparison(comparison, channel, tmp_path, monkeypatch):
    """The node's own configuration names a channel without these packages."""
    needs("micromamba")
    (tmp_path / "root").mkdir()
    (tmp_path / "root/.condarc").write_text(f"channels: ['{channel.replace('/lab', '/empty')}']\n")
    monkeypatch.setenv("MAMBA_ROOT_PREFIX", str(tmp_path / "root"))
    comparison.node.restart()
    comparison.places["@CHANNEL@"] = channel
    return comparison


@pytest.fixture(scope="module")
def conda(tmp_path_factory):
    """A folder with only the program conda."""
    top = tmp_path_factory.mktemp("conda")
    (top / "conda").symlink_to(from_conda(top / "prefix", "conda") / "conda")
    return top


@each(*LOCAL)
async def test_job_gets_the_packages_of_mamba(comparison, layout):
    job = await comparison.check(layout)
    assert text_of(job.environment.warnings) == ""
    assert job.launch.variables.get("MESH_THREADS") == ("2" if EXPORT in layout.files.values() else None)


@each(*(replace(local, is_campaign=True) for local in LOCAL))
async def test_node_with_conda_installs_the_same_packages(comparison, layout, conda):
    empty = comparison.filled("@CHANNEL@").replace("/lab", "/empty")
    settings = {"channels": [empty], "default_channels": [empty], "register_envs": False}
    (conda / "prefix/.condarc").write_text(yaml.safe_dump(settings))
    path = os.pathsep.join([str(conda), f"{sys.base_prefix}/bin", "/usr/bin", "/bin"])  # without micromamba
    comparison.of_job |= {"PATH": path}
    # conda 26.7 takes nodefaults for the name of a channel.
    files = {name: text.replace("  - nodefaults\n", "") for name, text in layout.files.items()}
    job = await comparison.check(replace(layout, files=files, job_python=shlex.quote(sys.executable)))
    assert f"# cmd: {conda}" in (job.work / ".venv/conda-meta/history").read_text()


@each(
    Layout(  # after CompVis/stable-diffusion: Python from conda, and the rest and the project itself from pip
        name="pip section",
        files={
            "env/environment.yml": "channels: [conda-forge, nodefaults]\ndependencies:\n  - python=3.12\n  - pip\n"
            "  - pip:\n    - --extra-index-url @LOGIN@\n    - model==2.0+cu121\n    - -r more.txt\n    - -e ..\n",
            "env/more.txt": "other<2\n",
            "pyproject.toml": '[project]\nname = "mine"\nversion = "1"\n' + BUILD_SYSTEM,
        },
        reference=f"{CREATE} --file env/environment.yml",
        python="micromamba run --prefix ./.venv python",
        job={"environment": "env/environment.yml"},
        expected={"model": "2.0+cu121 private", "other": "1.0 public", "mine": "1 . editable"},
        is_campaign=True,
    )
)
async def test_job_gets_the_packages_of_conda_forge_and_pip(comparison, layout, tmp_path):
    (tmp_path / "root/.condarc").unlink()
    await comparison.check(layout)


async def test_export_from_windows_gets_the_same_versions_and_a_warning(comparison):
    text = EXPORT.replace("h1_0", "haa95532_0").replace("variables", "  - vc=14.2=h21ff451_1\nvariables")
    reference = f"{CREATE} --channel @CHANNEL@ mesh=1.0 solver=1.0"
    job = await comparison.check(replace(EXPORTED, files={"environment.yml": text}, reference=reference))
    assert "other builds of the same versions, and lacks vc" in text_of(job.environment.warnings)


@pytest.mark.parametrize(
    ("file", "text", "cause"),
    [
        ("spec-file.txt", URLS.replace(SUBDIR, "osx-arm64"), "has packages for osx-arm64"),
        ("conda-lock.yml", yaml.safe_dump(LOCK).replace(SUBDIR, "win-64"), "no packages for this node's platform"),
        ("environment.yml", EXPORT.replace("h1_0", "h2_0"), "h2_0"),
    ],
    ids=["URLs", "conda-lock", "missing build"],
)
async def test_file_for_other_packages_fails_with_the_cause(comparison, file, text, cause):
    comparison.node.project[file] = comparison.filled(text)
    with pytest.raises(SetupFailed, match=cause):
        await comparison.node.run(environment=file)


async def test_empty_environment_has_a_warning(comparison, node):
    node.project["environment.yml"] = comparison.filled("channels: ['@CHANNEL@']\ndependencies: []\n")
    await node.work.make(job := node.job(environment="environment.yml"))
    assert "lists no packages" in text_of(job.environment.warnings)
