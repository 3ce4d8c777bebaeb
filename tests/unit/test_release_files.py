"""The files that describe a release agree with pyproject.toml."""

import re
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from tests.pins import SETS, file_of

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]


def assert_pinned(requirements, file):
    lines = [line for line in file.read_text().splitlines() if not line.startswith("#")]
    assert [line for line in lines if not re.fullmatch(r"[\w.-]+==[\w.]+", line)] == []
    pins = {canonicalize_name(name): version for name, _, version in (line.partition("==") for line in lines)}
    for wanted in map(Requirement, requirements):
        if wanted.name != PROJECT["name"] and (wanted.marker is None or wanted.marker.evaluate()):
            assert pins[canonicalize_name(wanted.name)] in wanted.specifier, "run scripts/constraints"


def test_constraints_pin_every_dependency_to_an_allowed_version():
    in_ci = [group for extra, group in PROJECT["optional-dependencies"].items() if extra not in ("s3", "gs", "az")]
    for group in (PROJECT["dependencies"], *in_ci):
        assert_pinned(group, ROOT / "constraints.txt")


@pytest.mark.parametrize("name", SETS)
def test_every_package_of_the_lab_is_pinned_to_an_allowed_version(name):
    assert_pinned(SETS[name], file_of(name))


def test_the_changelog_starts_with_the_current_version():
    first = re.search(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert first[1] == Version(PROJECT["version"]).base_version
