"""The messages about a requirements file. `layouts` compares the packages with pip's."""

from __future__ import annotations

import socket

import pytest

from p2p.features.environments.requirements import plan
from p2p.features.environments.worker import SetupFailed
from tests.support.servers.package_index import Index, make_pip_wheel, make_source_package, make_wheel
from tests.support.warning_texts import text_of

REQUIREMENTS = {"environment": "requirements.txt"}
SOURCE = "grep -h Summary .venv/lib/*/site-packages/tiny-*/METADATA"
IS_OLD = "python -c 'import sys; print(sys.version_info < (3, 12))'"
INSTALLER = "cat .venv/lib/*/site-packages/tiny-*/INSTALLER"


@pytest.fixture(autouse=True)
def indexes(tmp_path, monkeypatch):
    for name in ("public", "private"):
        (tmp_path / name).mkdir()
        make_wheel(tmp_path / name, "tiny")
    make_wheel(tmp_path / "public", "tiny", version="2.0")
    make_wheel(tmp_path / "public", "model", needs="tiny<2")
    make_wheel(tmp_path / "public", "model", version="2.0", needs="tiny>2")
    for version in ("79.0", "82.0"):
        make_wheel(tmp_path / "public", "setuptools", version=version)
    make_source_package(tmp_path / "public")
    with Index(tmp_path / "public") as public, Index(tmp_path / "private") as private:
        monkeypatch.setenv("PIP_INDEX_URL", public.url)
        monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
        for name in ("PIP_FIND_LINKS", "PIP_EXTRA_INDEX_URL", "UV_CACHE_DIR", "UV_DEFAULT_INDEX"):
            monkeypatch.delenv(name, raising=False)
        yield public.url, private.url


@pytest.fixture
def dead_index():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{unused.getsockname()[1]}/simple"


async def first_cause(node, **fields):
    with pytest.raises(SetupFailed) as failure:
        await node.run(**REQUIREMENTS, **fields)
    return str(failure.value)


async def test_pip_conf_of_the_project_is_read_and_belongs_to_the_definition(node, indexes):
    node.project["requirements.txt"] = "tiny"
    assert await node.run(SOURCE, **REQUIREMENTS) == "Summary: public"
    node.project["pip.conf"] = f"[global]\nindex-url = {indexes[1]}"
    assert await node.run(SOURCE, **REQUIREMENTS) == "Summary: private"
    for url, name in zip(indexes, ("public", "private"), strict=True):
        node.project["ci/own.conf"] = f"[global]\nindex-url = {url}"
        assert await node.run(SOURCE, env={"PIP_CONFIG_FILE": "ci/own.conf"}, **REQUIREMENTS) == f"Summary: {name}"
    assert "absent.conf cannot be read" in await first_cause(node, env={"PIP_CONFIG_FILE": "absent.conf"})


async def test_variable_of_an_included_file_belongs_to_the_definition(node, indexes):
    node.project |= {"requirements.txt": "-r more.txt", "more.txt": "-i ${INDEX}\ntiny"}
    for url, name in zip(indexes, ("public", "private"), strict=True):
        assert await node.run(SOURCE, env={"INDEX": url}, **REQUIREMENTS) == f"Summary: {name}"


async def test_uv_installs_a_plain_file_that_has_only_one_best_solution(node):
    node.project["requirements.txt"] = b"# caf\xe9\ntiny\nmodel"
    assert await node.run(INSTALLER, **REQUIREMENTS) == "uv"


async def test_environment_has_the_setuptools_that_venv_would_add(node):
    node.project["requirements.txt"] = "tiny"
    is_old, *found = (await node.run(f"{IS_OLD}; ls .venv/lib/*/site-packages", **REQUIREMENTS)).split()
    assert ("setuptools-79.0.dist-info" in found) == (is_old == "True")


async def test_dead_extra_index_is_skipped_with_a_warning_unless_it_is_private(node, dead_index):
    node.project["requirements.txt"] = "tiny"
    for _ in range(2):
        job = node.job(INSTALLER, env={"PIP_EXTRA_INDEX_URL": dead_index}, **REQUIREMENTS)
        assert (await node.start(job)).stdout == "uv"
        assert "accepted no connection" in text_of(job.environment.warnings)
    cause = await first_cause(node, env={"PIP_EXTRA_INDEX_URL": dead_index.replace("//", "//me:hidden@")})
    assert "the private index" in cause and "hidden" not in cause


@pytest.mark.campaign("libraries")
async def test_what_pip_has_built_depends_on_all_variables(node, tmp_path):
    node.project["requirements.txt"] = "flavoured --config-settings=a=b"
    env = {"PIP_FIND_LINKS": make_pip_wheel(tmp_path)}
    for flavour in ("cpu", "cu121"):
        show = "python -c 'import flavoured; print(flavoured.FLAVOUR)'"
        assert await node.run(show, env=env | {"FLAVOUR": flavour}, **REQUIREMENTS) == flavour


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("six @ file:///croot/six_1700000000000/work", "conda built the package"),
        ("pywin32==306", "only for Windows"),
        ("torch==2.1.0+cu121", "--extra-index-url https://download.pytorch.org/whl/cu121"),
        ("model==7", "no version fits, with Python 3."),
    ],
)
async def test_failure_names_the_line_and_its_cause_first(node, line, cause):
    node.project["requirements.txt"] = f"tiny\n{line}\n"
    said = await first_cause(node)
    assert said.startswith(f"requirements.txt, line 2 ({line})") and cause in said


@pytest.fixture
def plan_of(tmp_path, monkeypatch):
    def make(text, node=(), **own):
        (tmp_path / "requirements.txt").write_text(text)
        env = {"HOME": str(tmp_path), "XDG_CONFIG_DIRS": str(tmp_path), **dict(node), **own}
        return plan.make("requirements.txt", "", "", own, env)

    monkeypatch.chdir(tmp_path)
    return make


@pytest.mark.parametrize(
    ("text", "own", "needs_pip"),
    [
        ("a==1 --hash=sha256:0\n-e .[b]\nc @ git+https://host/c\n--pre\n--only-binary :all:", {}, False),
        ("a", {"PIP_USER": "1", "PIP_NO_CACHE_DIR": "1", "PIP_DEFAULT_TIMEOUT": "9", "PIP_PROXY": "http://p"}, False),
        ("a", {"PIP_NO_BUILD_ISOLATION": "0"}, True),
        ("a --index-url https://host", {}, True),
        ("--use-feature=fast-deps", {}, True),
        ("-r https://host/more.txt", {}, True),
    ],
)
def test_pip_is_needed_only_for_what_uv_treats_differently(plan_of, text, own, needs_pip):
    assert bool(plan_of(text, **own).needs_pip) == needs_pip


def test_index_of_the_file_replaces_the_nodes_mirror_unless_it_is_pypi(plan_of):
    node = {"UV_DEFAULT_INDEX": "https://mirror", "PIP_EXTRA_INDEX_URL": "https://more"}
    assert plan_of("-i https://ours", node).sources == ["https://ours"]
    assert plan_of("-i https://pypi.org/simple", node).sources == ["https://mirror", "https://more"]
    assert plan_of("-i https://ours", node, UV_INDEX_URL="https://chosen").sources == ["https://chosen"]
