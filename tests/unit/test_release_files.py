"""The files that describe a release agree with pyproject.toml."""

import re
import tomllib
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]


def test_constraints_pin_every_dependency_to_an_allowed_version():
    lines = [line for line in (ROOT / "constraints.txt").read_text().splitlines() if not line.startswith("#")]
    assert [line for line in lines if not re.fullmatch(r"[\w.-]+==[\w.]+", line)] == []
    pins = {canonicalize_name(name): version for name, _, version in (line.partition("==") for line in lines)}
    in_ci = [group for extra, group in PROJECT["optional-dependencies"].items() if extra not in ("s3", "gs", "az")]
    for group in (PROJECT["dependencies"], *in_ci):
        for wanted in map(Requirement, group):
            if wanted.name != PROJECT["name"] and (wanted.marker is None or wanted.marker.evaluate()):
                assert pins[canonicalize_name(wanted.name)] in wanted.specifier, "run scripts/constraints"


def test_the_changelog_starts_with_the_current_version():
    first = re.search(r"^## (\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert first[1] == Version(PROJECT["version"]).base_version
