"""What `p2pctl` says about a job's packages before it uploads the folder."""

from __future__ import annotations

import pytest

from p2p.cli.submit.package_notices import PackageNotices
from p2p.system.packages import fingerprints
from p2p.transfer.sending.working_dir import WorkingDir

OURS = "https://me:hidden@packages.example/hidden/simple"
PIP_CONF = f"[global]\nindex-url = {OURS}\n"
UV_TOML = f'[[index]]\nurl = "{OURS}"\ndefault = true\n'
UV_RUN = {"environment": None, "command": ["uv", "run", "train.py"]}


@pytest.fixture
def notices(tmp_path):
    def of(files=(), variables=(), of_nodes=(), **job):
        for path, text in ({"requirements.txt": "numpy"} | dict(files)).items():
            (file := tmp_path / "project" / path).parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(text if isinstance(text, bytes) else text.encode())
        env = {"HOME": str(tmp_path), "XDG_CONFIG_DIRS": str(tmp_path), **dict(variables)}
        job = {"environment": "requirements.txt"} | job
        found = PackageNotices(WorkingDir(tmp_path / "project"), job, env, lambda: of_nodes)
        return "\n".join(found)

    return of


@pytest.mark.parametrize(
    ("files", "variables", "job", "advice"),
    [
        ({"../.config/pip/pip.conf": PIP_CONF}, {}, {}, "--secret PIP_INDEX_URL"),
        ({}, {"PIP_EXTRA_INDEX_URL": "https://packages.example/hidden"}, {}, "--env PIP_EXTRA_INDEX_URL"),
        ({"pip.conf": PIP_CONF, ".p2pignore": "pip.conf"}, {}, {}, "--secret PIP_INDEX_URL"),
        ({"../.config/uv/uv.toml": UV_TOML}, {}, UV_RUN, "--secret UV_DEFAULT_INDEX"),
        ({}, {"UV_INDEX": f"ours={OURS}"}, {}, "--secret UV_INDEX"),
        ({"pyproject.toml": "", "pip.conf": PIP_CONF}, {}, {"environment": "pyproject.toml"}, "--secret UV_INDEX"),
    ],
)
def test_private_index_that_the_job_lacks_is_named_without_its_login(notices, files, variables, job, advice):
    said = notices(files, variables, **job)
    assert "https://packages.example. " in said and advice in said and "hidden" not in said


@pytest.mark.parametrize(
    ("files", "job"),
    [
        ({}, {"env": {"PIP_INDEX_URL": OURS}}),
        ({}, {"secrets": {"PIP_INDEX_URL": "index"}}),
        ({"requirements.txt": "-i https://other.example\nnumpy"}, {}),
        ({"ci.conf": PIP_CONF}, {"env": {"PIP_CONFIG_FILE": "ci.conf"}}),
        ({}, UV_RUN),
    ],
)
def test_nothing_is_said_if_the_job_has_the_index_or_the_tool_would_not_use_it(notices, files, job):
    assert notices(files, {"PIP_INDEX_URL": OURS}, **job) == ""


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("six @ file:///home/conda/feedstock_root/build_artifacts/six_1620240208055/work", "conda built"),
        ("six @ file:///C:/b/abs_12/croot/six_1620240208055/work", "conda built"),
        ("-e /home/ann/paper", "outside the job's folder"),
        (r"-e c:\users\ann\paper", "outside the job's folder"),
        ("-e ../library", "is uploaded"),
        ("-r absent.txt", "is uploaded"),
        ("pkg_resources==0.0.0", "by mistake"),
        ("python-apt==2.4.0+ubuntu1", "from apt"),
        ("pyobjc-core==10.1", "only for macOS"),
        ("torch==2.1.0+cu121", "--extra-index-url"),
        ("--extra-index-url https://${TOKEN}@packages.example", "no variable TOKEN"),
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_line_that_works_only_on_this_machine_is_named(notices, line, cause, encoding):
    said = notices({"requirements.txt": f"# Editable install with no version control\r\n{line}\r\n".encode(encoding)})
    assert said.startswith("requirements.txt, line 2 (") and cause in said


def test_lines_that_work_anywhere_get_no_notice(notices):
    lines = [
        "--extra-index-url https://packages.example",
        "torch==2.1.0+cu121 \\\n  --hash=sha256:0",
        "pywin32==306 ; os_name == 'nt'",
        "-e .[dev]",
        "-e git+https://host.example/a.git@1#egg=a",
        "b @ git+ssh://git@host.example/b.git",
        "https://host.example/c-1-py3-none-any.whl",
        "d @ file:///${PROJECT_ROOT}/d",
        "wheels/e-1-py3-none-any.whl",
    ]
    assert notices({"requirements.txt": "\n".join(lines), "setup.py": "", "wheels/e-1-py3-none-any.whl": ""}) == ""


@pytest.mark.parametrize(
    ("files", "job", "said"),
    [
        ({"pip.ini": PIP_CONF}, {}, "settings in pip.ini apply"),
        ({}, {"env": {"PIP_CONFIG_FILE": "absent.conf"}}, "absent.conf, which is not uploaded"),
        ({"pyproject.toml": "[tool.uv.pip]\nresolution = 'lowest'"}, {}, "in pyproject.toml (resolution) apply"),
        ({"../.config/pip/pip.conf": "[install]\nno_binary = mpi4py"}, {}, "--env PIP_NO_BINARY"),
        ({".venv/pyvenv.cfg": "home = /usr/bin\nversion = 3.9.18"}, {}, "--env UV_PYTHON=3.9"),
    ],
)
def test_other_differences_from_pip_are_named(notices, files, job, said):
    assert said in notices(files, **job)


def test_settings_that_the_nodes_have_too_get_no_notice(notices, tmp_path):
    def of_node(python, **variables):
        return fingerprints.of_machine({"HOME": str(tmp_path / "node"), **variables}) | {fingerprints.of_python(python)}

    files = {".venv/pyvenv.cfg": "version = 3.9.18"}
    mine = {"PIP_INDEX_URL": OURS, "PIP_PRE": "1", "UV_INDEX": "https://more.example"}
    same = mine | {"PIP_INDEX_URL": OURS.replace("me:hidden", "node:other") + "/"}
    assert notices(files, mine, of_node("3.9", **same)) == ""
    other = of_node("3.12", PIP_INDEX_URL="https://packages.example/other")
    assert len(notices(files, mine, other).splitlines()) == 4
