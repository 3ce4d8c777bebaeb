"""The generated pages in docs/reference are current and complete."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from pydantic import BaseModel

from config.settings import Settings
from coordination.events import EVENTS, EventType
from coordination.jobs.kinds import Catalogue, Kind, Populate
from coordination.jobs.schedules import Schedule
from p2p.api.app import routes
from p2p.api.server.openapi import declared
from p2p.features.on_node import ROUTES
from p2p.features.slurm.commands.options import IMPLEMENTED
from p2p.reference import slurm
from p2p.reference.__main__ import PAGES, main
from p2p.reference.fields import plain, type_of
from tests.support.nodes import ROOT

pytestmark = pytest.mark.system


@pytest.mark.parametrize("name", PAGES)
def test_page_is_up_to_date(name: str) -> None:
    written = (ROOT / "docs/reference" / name).read_text(encoding="utf-8")
    assert written == PAGES[name](), "out of date; run: python -m p2p.reference"


def test_outdated_page_is_reported_and_regenerated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("p2p.reference.__main__.FOLDER", tmp_path)
    monkeypatch.setattr("p2p.reference.__main__.PAGES", {name: lambda name=name: f"# {name}\n" for name in PAGES})
    assert main(["--check"]) == 1
    assert capsys.readouterr().out.count("is out of date; run: python -m p2p.reference") == len(PAGES)
    assert main([]) == 0
    assert main(["--check"]) == 0


def test_every_operation_is_on_the_page_with_a_command_to_try() -> None:
    page = PAGES["http-api.md"]()
    for operation in declared(routes(ROUTES)):
        section = page.partition(f"\n### {operation.method} {operation.path}\n")[2].partition("\n### ")[0]
        assert operation.summary[:20] in section.replace("&lt;", "<"), (operation.method, operation.path)
        assert "$ curl " in section, (operation.method, operation.path)


@pytest.mark.parametrize("name", PAGES)
def test_every_link_within_a_page_has_a_target(name: str) -> None:
    page = PAGES[name]()
    headings = {_slug(line.lstrip("# ")) for line in page.splitlines() if line.startswith("#")}
    links = re.findall(r"\]\(#([\w-]+)\)", page)
    assert links or name in ("settings.md", "alerts.md", "warnings.md")
    assert set(links) <= headings


def _slug(heading: str) -> str:
    return re.sub(r"\s+", "-", re.sub(r"[^\w\s-]", "", heading).strip().lower())


def test_every_setting_has_a_description() -> None:
    silent = [path for model in (Settings, Catalogue, Kind, Populate, Schedule) for path in _silent(model)]
    assert silent == ["auth_token"]  # documented separately, because it is never in a settings file


def _silent(model: type[BaseModel]) -> Iterator[str]:
    for name, field in model.model_fields.items():
        if isinstance(field.annotation, type) and issubclass(field.annotation, BaseModel) and model is Settings:
            yield from (f"{name}.{inner}" for inner in _silent(field.annotation))
        elif not field.description:
            yield name


def test_imports_in_the_python_reference_work() -> None:
    imports = re.findall(r"^`(from \S+ import .*)`$", PAGES["python.md"](), re.MULTILINE)
    assert "from p2p import Client" in imports
    exec("\n".join(imports), {})


def test_slurm_reference_describes_only_implemented_options() -> None:
    assert set(" ".join(slurm.EFFECTS).split()) <= set(IMPLEMENTED)


def test_every_event_is_documented() -> None:
    assert list(EVENTS) == list(EventType)
    assert all(told.when and told.fields for told in EVENTS.values())


@pytest.mark.parametrize(
    ("schema", "words"),
    [
        ({"type": "integer", "minimum": 0, "maximum": 1000}, "whole number, 0 to 1,000"),
        ({"type": "number", "exclusiveMinimum": 0, "maximum": 60}, "number, above 0 to 60"),
        ({"type": "number", "minimum": 0}, "number, 0 or more"),
        ({"type": "string", "minLength": 1, "maxLength": 5}, "text, 1 to 5 characters"),
        ({"anyOf": [{"type": "boolean"}, {"type": "null"}]}, "true or false or null"),
        ({"type": "array", "items": {"$ref": "#/x/Gpu"}, "maxItems": 64}, "list of [Gpu](#gpu), at most 64"),
        ({"type": "object", "additionalProperties": {"type": "string"}}, "mapping to text"),
        ({"enum": ["a", "b"]}, "`a`, `b`"),
        ({}, "any JSON value"),
    ],
)
def test_schema_type_is_described_in_words(schema: dict[str, object], words: str) -> None:
    assert type_of(schema) == words


def test_units_come_from_names() -> None:
    assert type_of({"type": "integer"}, "memory_mb") == "whole number, MiB"


def test_markup_is_escaped_outside_code_spans() -> None:
    assert plain("data/<id> and `<id>`") == "data/&lt;id> and `<id>`"
