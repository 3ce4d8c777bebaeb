"""Projects whose authors run ``pip install -r``."""

from __future__ import annotations

from tests.support.servers.package_index import make_pip_wheel
from tests.unit.p2p.features.environments.layouts.comparison import BUILD_SYSTEM, PASSWORD, USER, Layout, each

PIP = 'uv venv --no-config; "$PYTHON" -m pip --python .venv/bin/python install --no-cache-dir --no-compile'
PRIVATE = {"inhouse": "1.0 private"}
GIT = "git -c user.name=a -c user.email=a@example.org"


def project(name, more=""):
    return f'[project]\nname = "{name}"\nversion = "1"\n{more}\n{BUILD_SYSTEM}'


def layout(name, text, expected, *, file="requirements.txt", files=(), is_campaign=True, **more):
    fields = {"reference": f"{PIP} -r {file}", "job": {"environment": file}} | more
    return Layout(name=name, files={file: text, **dict(files)}, expected=expected, is_campaign=is_campaign, **fields)


@each(
    layout(  # after the report ray-project/ray#47484
        "pip.conf named by a variable",
        "inhouse\n",
        PRIVATE,
        files={"ci/private.conf": "[global]\nindex-url = @LOGIN@\n"},
        env={"PIP_CONFIG_FILE": "ci/private.conf"},
        reference=f"unset PIP_INDEX_URL; {PIP} -r requirements.txt",  # that variable is the node's
    ),
    layout(  # after the Dockerfiles that copy pip.conf to /etc
        "pip.ini that a README puts into place",
        "inhouse\n",
        PRIVATE,
        files={"pip.ini": "\ufeff[install]\r\nindex_url = @LOGIN@\r\n"},
        reference=f"unset PIP_INDEX_URL; export PIP_CONFIG_FILE=pip.ini; sed -i '1s/^[^[]*//' pip.ini; {PIP} inhouse",
    ),
    layout(  # after GitLab's guide to its package registry
        "index and login in the file",
        "--index-url ${INDEX}\ninhouse\n",
        PRIVATE,
        env={"INDEX": "@LOGIN@"},
        is_campaign=False,
    ),
    layout(  # after the guides to Artifactory
        "login in a netrc file",
        "inhouse\n",
        PRIVATE,
        files={"ci/logins": f"machine 127.0.0.1 login {USER} password {PASSWORD}\n"},
        env={"NETRC": "ci/logins", "PIP_INDEX_URL": "@PRIVATE@"},
    ),
    layout(  # after the output of pip freeze in PowerShell, as in many students' projects
        "frozen on Windows",
        "model==1.0\r\ntiny==1.0\r\npywin32==306; sys_platform == 'win32'\r\n".encode("utf-16"),
        {"model": "1.0 public", "tiny": "1.0 public"},
    ),
    layout(  # after AUTOMATIC1111/stable-diffusion-webui
        "CUDA build from a second index",
        "--extra-index-url @LOGIN@\nmodel==2.0\n",
        {"model": "2.0+cu121 private", "tiny": "2.0 public"},
    ),
    layout(  # after vllm-project/vllm
        "nested files and constraints",
        "-r common.txt\n-c ../constraints.txt\nplots  # for reports\n",
        {"model": "2.0 public", "tiny": "1.0 public", "plots": "2.0 public"},
        file="requirements/cuda.txt",
        files={"requirements/common.txt": "model \\\n  >=1\n", "constraints.txt": "tiny<2\nother<2\n"},
    ),
    layout(  # after NVIDIA's images, which pin their packages with a variable
        "constraints in a variable",
        "model\n",
        {"tiny": "1.0 public"},
        files={"pins.txt": "tiny==1.0\n"},
        env={"PIP_CONSTRAINT": "pins.txt"},
    ),
    layout(  # after pypi/warehouse, which uses pip-compile
        "hashes",
        "",
        {"model": "2.0 public"},
        prepare="echo model | uv pip compile -q --generate-hashes - -o requirements.txt",
    ),
    layout(  # after pytorch/torchtitan's nightly builds
        "pre-releases", "--pre\nplots\n", {"plots": "3.0rc1 public"}
    ),
    layout(  # after the projects for Raspberry Pi that avoid compilers
        "wheels preferred", "--prefer-binary\nflavoured\n", {"flavoured": "0.5 public"}
    ),
    layout(  # after CompVis/stable-diffusion
        "editable checkout",
        "",
        {"helper": "1 ./.venv/src/helper editable"},
        files={"../helper/pyproject.toml": project("helper")},
        prepare=f"(cd ../helper; git init -q; git add .; {GIT} commit -qm first)\n"
        'echo "-e git+file://$(dirname "$PWD")/helper#egg=helper" > requirements.txt',
    ),
    layout(  # after google-research/google-research, which has a project in each folder
        "project in a folder of a repository",
        "-e .\n",
        {"paper": "1 ./paper editable", "tiny": "2.0 public"},
        file="paper/requirements.txt",
        files={"paper/pyproject.toml": project("paper", 'dependencies = ["tiny"]'), "pyproject.toml": project("top")},
        reference=f"{PIP} -e ./paper",
        job={"environment": "paper/requirements.txt", "cwd": "paper"},
    ),
    layout(  # after the Kaggle notebooks that run without a network
        "folder of wheels",
        "--no-index --find-links wheels\ninhouse\n",
        PRIVATE,
        prepare='"$PYTHON" -m pip download -q --no-cache-dir -d wheels -i @LOGIN@ inhouse',
    ),
    layout(  # after the report astral-sh/uv#12060
        "newest versions conflict", "tiny\nclusters\n", {"jit": "1.0 public", "tiny": "1.0 public"}, is_campaign=False
    ),
    layout(  # after the packages that Poetry publishes with a limit on Python
        "newest version excludes this Python", "capped\n", {"capped": "1.0 public"}
    ),
    layout(  # after the reproductions of old papers whose pins contradict each other
        "no dependencies",
        "jit==1.0\ntiny==2.0\n",
        {"jit": "1.0 public", "tiny": "2.0 public"},
        env={"PIP_NO_DEPS": "1"},
    ),
)
async def test_job_gets_the_packages_that_pip_installs(comparison, layout):
    await comparison.check(layout)


@each(
    layout(  # after the reports astral-sh/uv#10417 and ray-project/ray#39183
        "quoted extra and options of one line",
        "--editable '.[dev]'\nflavoured --config-settings=fast=1\n",
        {"mine": "1 . editable", "checks": "2.0 public", "flavoured": "1.0 "},
        files={"pyproject.toml": project("mine", 'optional-dependencies.dev = ["checks"]')},
    )
)
async def test_job_gets_the_packages_that_a_recent_pip_installs(comparison, layout, tmp_path):
    comparison.of_job["PIP_FIND_LINKS"] = make_pip_wheel(tmp_path)
    await comparison.check(layout)
