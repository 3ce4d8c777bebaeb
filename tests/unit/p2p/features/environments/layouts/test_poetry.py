"""Projects of Poetry. Poetry itself comes from PyPI, and the projects' packages from the indexes on loopback."""

from __future__ import annotations

import os
from dataclasses import replace

import pytest

from p2p.features.environments.poetry import specifiers
from p2p.features.environments.worker import SetupFailed
from tests.support.servers.package_index import Index, make_source_package
from tests.support.warning_texts import text_of
from tests.unit.p2p.features.environments.layouts.comparison import BUILD_SYSTEM, PASSWORD, USER, Layout, each

OF_MACHINE = {name: os.environ.get(name) for name in ("PIP_INDEX_URL", "UV_DEFAULT_INDEX")}
NEW, OLD = "uv tool run -q --from 'poetry>=2,<3' poetry", "uv tool run -q --from 'poetry>=1.8,<2' poetry"
PUBLIC = '[[tool.poetry.source]]\nname = "public"\nurl = "@PUBLIC@"\n'
PRIVATE = '[[tool.poetry.source]]\nname = "lab"\nurl = "@PRIVATE@"\npriority = "explicit"\n'
BACKEND = '[build-system]\nrequires = ["poetry-core"]\nbuild-backend = "poetry.core.masonry.api"\n'
ABOUT = '[tool.poetry]\nname = "mine"\nversion = "1"\ndescription = ""\nauthors = []\n'
NO_PACKAGE = "[tool.poetry]\npackage-mode = false\n"
TABLE = '[tool.poetry.dependencies]\npython = "^3.10"\ntiny = "<2"\n'
PROJECT = '[project]\nname = "mine"\nversion = "1"\nrequires-python = ">=3.10"\ndependencies = ["tiny<2"]\n'
OPTIONAL = """\
plots = {version = "*", optional = true}
[tool.poetry.extras]
plots = ["plots"]
[tool.poetry.group.dev.dependencies]
checks = "*"
[tool.poetry.group.docs]
optional = true
dependencies.other = "*"
"""
PYPROJECT = {"environment": "pyproject.toml"}
campaign = pytest.mark.campaign("libraries")


def lock_old_version(poetry: str = NEW, option: str = "") -> str:
    """Leaves a lock file with tiny 1.0, although the project allows 2.0."""
    return f"{poetry} lock; sed -i 's/<2/<3/' pyproject.toml; {poetry} lock {option}"


@pytest.fixture(scope="module")
def uv_cache(tmp_path_factory):
    return str(tmp_path_factory.mktemp("uv"))


@pytest.fixture
def comparison(comparison, uv_cache, tmp_path, monkeypatch):
    for name, value in OF_MACHINE.items():
        monkeypatch.delenv(name) if value is None else monkeypatch.setenv(name, value)
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    monkeypatch.setenv("UV_CACHE_DIR", uv_cache)
    monkeypatch.setenv("POETRY_CACHE_DIR", str(tmp_path / "poetry"))
    comparison.node.restart()
    comparison.of_author |= {"UV_CACHE_DIR": uv_cache, "POETRY_VIRTUALENVS_IN_PROJECT": "true"}
    comparison.of_author["POETRY_KEYRING_ENABLED"] = "false"
    return comparison


LOCKED = Layout(  # after what `poetry new` writes, with the lock file of an earlier day
    name="project table and lock file",
    files={"pyproject.toml": PROJECT + PUBLIC + BACKEND, "src/mine/__init__.py": "print(__file__)"},
    prepare=lock_old_version(),
    reference=f"{NEW} install",
    job=PYPROJECT,
    expected={"tiny": "1.0 public", "mine": "1 . editable"},
    is_campaign=True,
)


@each(
    LOCKED,
    Layout(  # after RasaHQ/rasa: a lock file of Poetry 1, and a kind of source that Poetry 2 rejects
        name="Poetry 1 with groups and extras",
        files={
            "pyproject.toml": ABOUT + TABLE + OPTIONAL + PUBLIC + 'priority = "default"\n' + BACKEND,
            "mine/__init__.py": "",
        },
        prepare=lock_old_version(OLD, "--no-update"),
        reference=f"{OLD} install",
        job={"environment": "poetry.lock"},
        expected={"tiny": "1.0 public", "checks": "2.0 public", "mine": "1 . editable"},
        is_campaign=True,
    ),
    Layout(  # after the applications that follow Poetry's guide to private sources
        name="private source under poetry run",
        files={
            "pyproject.toml": NO_PACKAGE + TABLE + 'inhouse = {version = "*", source = "lab"}\n' + PUBLIC + PRIVATE,
            "poetry.toml": "[virtualenvs]\nin-project = false\n",
        },
        reference=f"{NEW} install",
        job_python="poetry run python",
        env={"POETRY_HTTP_BASIC_LAB_USERNAME": USER, "POETRY_HTTP_BASIC_LAB_PASSWORD": PASSWORD},
        expected={"tiny": "1.0 public", "inhouse": "1.0 private"},
        is_campaign=True,
    ),
    Layout(  # after langchain-ai/langchain before it moved to uv: projects in subfolders that depend on each other
        name="path dependency, extra and optional group",
        files={
            "app/pyproject.toml": f'{NO_PACKAGE}{TABLE}core = {{path = "../core", develop = true}}\n{OPTIONAL}{PUBLIC}',
            "core/pyproject.toml": '[project]\nname = "core"\nversion = "3"\n' + BUILD_SYSTEM,
        },
        reference=f"cd app; {NEW} install --extras plots --with docs",
        job={"environment": "app/pyproject.toml", "setup": "cd app && poetry install --extras plots --with docs"},
        expected={"core": "3 ./core editable", "plots": "2.0 public", "other": "2.0 public"},
        is_campaign=True,
    ),
)
async def test_job_gets_the_packages_of_poetry(comparison, layout):
    job = await comparison.check(layout)
    assert text_of(job.environment.warnings) == ""


@campaign
async def test_project_is_imported_from_the_jobs_folder_and_an_edit_builds_nothing(comparison, node, monkeypatch):
    monkeypatch.setenv("CONDA_DEFAULT_ENV", "base")
    node.restart()
    comparison.write(replace(LOCKED, prepare=""))
    for number in (1, 2):
        node.project["src/mine/__init__.py"] = f"print({number}, __file__)"
        assert (
            await node.run("poetry run python -c 'import mine'", **PYPROJECT) == f"{number} WORK/src/mine/__init__.py"
        )
    assert node.builds == 1


@campaign
@pytest.mark.parametrize("priority", ["primary", "default"], ids=["Poetry 2", "Poetry 1"])
async def test_project_without_its_readme_gets_its_dependencies_and_a_warning(comparison, priority):
    text = f'{ABOUT}readme = "README.md"\n{TABLE}{PUBLIC}priority = "{priority}"\n{BACKEND}'
    comparison.write(replace(LOCKED, files={"pyproject.toml": text, "mine/__init__.py": ""}, prepare=""))
    for _ in range(2):  # the second job reuses the environment
        assert (await comparison.node.start(job := comparison.node.job("tiny", **PYPROJECT))).returncode == 0
        assert "but not the project itself" in text_of(job.environment.warnings)


@campaign
async def test_outdated_lock_file_is_updated_with_a_warning_unless_the_job_names_it(comparison, node):
    prepare = f'{NEW} lock; sed -i \'s/"tiny<2"/"tiny", "other"/\' pyproject.toml'
    expected = {"tiny": "1.0 public", "other": "2.0 public"}
    job = await comparison.check(
        replace(LOCKED, prepare=prepare, reference=f"{NEW} lock; {NEW} install", expected=expected)
    )
    assert "poetry.lock does not match pyproject.toml" in text_of(job.environment.warnings)
    with pytest.raises(SetupFailed, match="changed significantly"):
        await node.run(environment="poetry.lock")


@campaign
async def test_failures_name_their_cause(comparison, node):
    text = NO_PACKAGE + TABLE + 'inhouse = {version = "*", source = "lab"}\n' + PUBLIC + PRIVATE
    comparison.write(replace(LOCKED, files={"pyproject.toml": text}, prepare=""))
    with pytest.raises(SetupFailed, match="POETRY_HTTP_BASIC_"):
        await node.run(**PYPROJECT)
    node.project["pyproject.toml"] = comparison.filled(text.replace("^3.10", "~3.1"))
    with pytest.raises(SetupFailed, match=r">=3\.1, ?<3\.2"):
        await node.run(env={"UV_PYTHON_DOWNLOADS": "never"}, **PYPROJECT)
    await node.work.make(job := node.job(["poetry", "run", "true"], env={"UV_PYTHON_DOWNLOADS": "never"}))
    assert "Poetry could not install pyproject.toml" in text_of(job.environment.warnings)


@campaign
async def test_variables_count_only_once_poetry_builds_a_package(comparison, node, tmp_path, monkeypatch):
    monkeypatch.delenv("UV_CACHE_DIR")
    node.restart()
    comparison.write(replace(LOCKED, files={"pyproject.toml": NO_PACKAGE + TABLE + PUBLIC}, prepare=""))
    for seed in "12":
        await node.run(env={"SEED": seed}, **PYPROJECT)
    assert node.builds == 1
    (folder := tmp_path / "index").mkdir()
    make_source_package(folder)
    with Index(folder) as index:
        text = NO_PACKAGE + TABLE.replace("tiny", "flavoured") + PUBLIC.replace("@PUBLIC@", index.url)
        node.project["pyproject.toml"] = text
        for flavour in ("cpu", "cu121"):
            show = "python -c 'import flavoured; print(flavoured.FLAVOUR)'"
            assert await node.run(show, env={"FLAVOUR": flavour}, **PYPROJECT) == flavour


@pytest.mark.parametrize(
    ("constraint", "expected"),
    [
        ("^3.10", [">=3.10,<4"]),
        ("~3.10.2", [">=3.10.2,<3.11"]),
        (">= 3.9 <3.13, !=3.11.*", [">=3.9,<3.13,!=3.11.*"]),
        ("3.10.* || ~=3.12", ["==3.10.*", "~=3.12"]),
        ("*", [""]),
    ],
)
def test_constraints_of_poetry_are_translated_for_uv(constraint, expected):
    assert specifiers(constraint) == expected
