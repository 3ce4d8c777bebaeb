"""Projects whose packages are listed in other files than requirements.txt and uv.lock."""

from __future__ import annotations

import os

from tests.support.warning_texts import text_of
from tests.unit.p2p.features.environments.layouts.comparison import BUILD_SYSTEM, Layout, each

PROJECT = '[project]\nname = "mine"\nversion = "1"\ndependencies = ["tiny"]\n'
WITH_PYPI = {"UV_INDEX": "@PUBLIC@", "UV_DEFAULT_INDEX": os.environ.get("UV_DEFAULT_INDEX", "https://pypi.org/simple")}


@each(
    Layout(  # after huggingface/lerobot: the requirements file only names the project and an extra
        name="project named by a requirements file",
        files={
            "pyproject.toml": '[project]\nname = "mine"\nversion = "1"\noptional-dependencies.train = ["model<2"]\n'
            + BUILD_SYSTEM,
            "requirements.txt": "-e .[train]\n",
        },
        reference="uv venv; uv pip install -r requirements.txt",
        job={"environment": "requirements.txt"},
        expected={"mine": "1 . editable", "model": "1.0 public", "tiny": "2.0 public"},
    ),
    Layout(  # after the projects that `pip lock` or `uv export` has locked
        name="pylock.toml",
        files={"requirements.in": "model<2\ntiny<2\n"},
        prepare="uv pip compile -q requirements.in -o pylock.toml",
        reference="uv venv; uv pip sync pylock.toml",
        job={"environment": "pylock.toml"},
        expected={"model": "1.0 public", "tiny": "1.0 public"},
    ),
    Layout(  # after openai/openai-python, which Rye has locked
        name="requirements.lock",
        files={"pyproject.toml": PROJECT + BUILD_SYSTEM, "requirements.lock": "-e file:.\ntiny==1.0\n    # via mine\n"},
        reference="uv venv; uv pip sync requirements.lock",
        job={"environment": "requirements.lock"},
        expected={"mine": "1 . editable", "tiny": "1.0 public"},
    ),
    Layout(  # after openai/CLIP: setup.py, beside a pyproject.toml that only configures tools
        name="setup.py",
        files={
            "pyproject.toml": "[tool.black]\n",
            "setup.py": "import setuptools\nsetuptools.setup(name='mine', version='1', install_requires=['tiny<2'])",
        },
        reference="uv venv; uv pip install -e .",
        job={"environment": "setup.py"},
        env=WITH_PYPI,
        expected={"mine": "1 . editable", "tiny": "1.0 public"},
        is_campaign=True,
    ),
    Layout(  # after vllm-project/vllm: the backend reads the dependencies from a file
        name="dynamic dependencies",
        files={
            "pyproject.toml": '[project]\nname = "mine"\nversion = "1"\ndynamic = ["dependencies"]\n'
            '[tool.setuptools.dynamic]\ndependencies.file = ["needs.txt"]\n',
            "needs.txt": "tiny<2\n",
        },
        reference="uv sync",
        job={"environment": "pyproject.toml"},
        env=WITH_PYPI,
        expected={"tiny": "1.0 public"},
        is_campaign=True,
    ),
)
async def test_job_gets_the_packages_of_the_projects_own_tool(comparison, layout):
    job = await comparison.check(layout)
    assert text_of(job.environment.warnings) == ""
