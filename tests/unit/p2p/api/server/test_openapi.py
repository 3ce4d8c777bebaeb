"""The OpenAPI description is complete, valid, and derived from the handlers' declarations."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from types import UnionType
from typing import Any, Union, get_args, get_origin, get_type_hints

import jsonschema_rs
import pytest
from aiohttp import web
from typing_extensions import TypedDict, is_typeddict

from p2p.api.app import routes
from p2p.api.server.openapi import AUTH, Declared, declared, describe, json_body
from p2p.api.server.operation import JSON, Json, Relayed, operation_of
from p2p.features.on_node import ROUTES
from tests.support.route_policies import INTERNAL

KINDS = ["command", "training"]


@pytest.fixture(scope="module")
def description() -> dict[str, Any]:
    return describe(routes(ROUTES), version="1.2.3", secured=True, kinds=KINDS)


def operations(description: dict[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    for path, methods in description["paths"].items():
        for method, operation in methods.items():
            yield f"{method.upper()} {path}", operation


def references(schema: Any) -> Iterator[str]:
    if isinstance(schema, dict):
        if isinstance(schema.get("$ref"), str):
            yield schema["$ref"]
        for inner in schema.values():
            yield from references(inner)
    elif isinstance(schema, list):
        for inner in schema:
            yield from references(inner)


def test_every_public_route_is_declared() -> None:
    public = [route for route in routes(ROUTES) if not route.path.startswith(INTERNAL)]
    lacking = [f"{route.method} {route.path}" for route in public if operation_of(route.handler) is None]
    assert not lacking, f"these have no @operation under their route: {lacking}"


def is_checked(handler: Any) -> bool:
    """Whether mypy compares the handler's JSON bodies with a type that has fields."""
    returned = get_type_hints(handler)["return"]
    kinds = get_args(returned) if get_origin(returned) in (Union, UnionType) else (returned,)
    others = [kind for kind in kinds if get_origin(kind) is not Json]
    return len(kinds) - len(others) == 1 and set(others) <= {Relayed} and has_fields(json_body(handler))


def has_fields(body: Any) -> bool:
    if get_origin(body) is dict:
        return has_fields(get_args(body)[1])
    return all(map(has_fields, get_args(body))) if get_origin(body) in (Union, UnionType) else is_typeddict(body)


def test_mypy_checks_every_json_response() -> None:
    unchecked = [
        route.path
        for route in routes(ROUTES)
        if (declaration := operation_of(route.handler)) is not None
        and any(answer.media == JSON for answer in declaration.answers.values())
        and not is_checked(route.handler)
    ]
    assert unchecked == ["/openapi.json"], "a handler must return Json[SomeTypedDict], or that | Relayed"


class Body(TypedDict):
    name: str


@pytest.mark.parametrize(
    "returned", [web.Response, Json, Json[Any], Json[dict[str, Any]], Json[Body] | web.StreamResponse]
)
def test_annotation_that_accepts_any_body_counts_as_unchecked(returned: Any) -> None:
    async def handler(request): ...

    handler.__annotations__["return"] = returned
    assert not is_checked(handler)


def test_internal_routes_are_not_described(description: dict[str, Any]) -> None:
    assert [route.path for route in routes(ROUTES) if route.path.startswith(INTERNAL)]
    assert not [path for path in description["paths"] if path.startswith(INTERNAL)]


def test_a_route_with_verbs_is_described_once_for_each(description: dict[str, Any]) -> None:
    assert not [path for path in description["paths"] if "verb" in path]
    for verb in ("cancel", "release", "retry"):
        told = description["paths"][f"/jobs/{{id}}/{verb}"]["post"]
        assert told["operationId"] == f"{verb}Job"
    summaries = {description["paths"][f"/nodes/{{id}}/{verb}"]["post"]["summary"] for verb in ("drain", "cordon")}
    assert len(summaries) == 2


def test_operation_ids_are_unique(description: dict[str, Any]) -> None:
    names = [operation["operationId"] for _, operation in operations(description)]
    assert len(names) == len(set(names)) > 40


def test_every_reference_resolves(description: dict[str, Any]) -> None:
    found = set(references(description))
    assert len(found) > 50
    for reference in found:
        at: Any = description
        for step in reference.removeprefix("#/").split("/"):
            at = at[step]


def test_every_link_leads_to_an_operation_and_names_its_parameters(description: dict[str, Any]) -> None:
    by_name = {operation["operationId"]: operation for _, operation in operations(description)}
    links = [
        link
        for _, operation in operations(description)
        for answer in operation["responses"].values()
        for link in answer.get("links", {}).values()
    ]
    assert len(links) > 5
    for link in links:
        known = {parameter["name"] for parameter in by_name[link["operationId"]]["parameters"]}
        assert set(link["parameters"]) <= known, link


def test_every_path_parameter_is_described(description: dict[str, Any]) -> None:
    for path, methods in description["paths"].items():
        for operation in methods.values():
            named = {p["name"] for p in operation["parameters"] if p["in"] == "path"}
            assert named == set(re.findall(r"\{(\w+)\}", path)), path


def test_every_body_fits_its_example(description: dict[str, Any]) -> None:
    n = 0
    for name, operation in operations(description):
        for content in operation.get("requestBody", {}).get("content", {}).values():
            if "example" in content:
                schema = {**content["schema"], "components": description["components"]}
                assert jsonschema_rs.is_valid(schema, content["example"]), name
                n += 1
            else:
                schema = {**content["schema"], "components": description["components"]}
                assert jsonschema_rs.is_valid(schema, {}), f"{name} has no example"
    assert n >= 8


def test_every_request_field_has_a_description(description: dict[str, Any]) -> None:
    """Response fields are exempt, because their names may be self-explanatory."""
    silent = []
    for name in bodies(description):
        for field, schema in description["components"]["schemas"][name].get("properties", {}).items():
            if not schema.get("description"):
                silent.append(f"{name}.{field}")
    assert not silent, silent


def bodies(description: dict[str, Any]) -> set[str]:
    """Every model that a request's body may have in it."""
    waiting = [reference for _, op in operations(description) for reference in references(op.get("requestBody", {}))]
    found: set[str] = set()
    while waiting:
        name = waiting.pop().rpartition("/")[2]
        if name not in found:
            found.add(name)
            waiting += references(description["components"]["schemas"][name])
    assert {"JobSpec", "Batch", "NamedSchedule", "ClaimBody"} <= found
    return found


def objects(value: Any, path: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    if isinstance(value, dict) and not path.endswith("/properties"):
        yield path, value
    for key, inner in value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ():
        if key not in ("example", "default") or path.endswith("/properties"):
            yield from objects(inner, f"{path}/{key}")


def test_schemas_avoid_what_client_generators_drop(description: dict[str, Any]) -> None:
    for path, schema in objects(description):
        types = schema.get("type", [])
        assert "array" not in types or "items" in schema or "prefixItems" in schema, f"{path} has no items"
        assert "nullable" not in schema, f"{path} has a keyword of OpenAPI 3.0"
        assert len(set(map(type, schema.get("enum", ())))) <= 1, f"{path} is an enum of several types"
        assert not (isinstance(schema.get("default"), dict) and schema["default"]), f"{path} has an object as default"


def test_media_types_are_those_that_client_generators_support(description: dict[str, Any]) -> None:
    for name, operation in operations(description):
        if "requestBody" in operation:
            assert list(operation["requestBody"]["content"]) == ["application/json"], name
        for response in operation["responses"].values():
            for first in list(response.get("content", ()))[:1]:
                assert re.fullmatch(r"text/[\w-]+|application/(json|octet-stream)", first), name


def test_bounds_use_json_schema_names(description: dict[str, Any]) -> None:
    attempt = description["components"]["schemas"]["BeatBody"]["properties"]["attempt"]
    assert (attempt["minimum"], attempt["maximum"]) == (1, 1 << 31)
    assert not re.search(r'"(ge|gt|le|lt)":', json.dumps(description))


def test_kind_fields_list_the_known_kinds(description: dict[str, Any]) -> None:
    assert description["components"]["schemas"]["JobSpec"]["properties"]["kind"]["enum"] == KINDS
    [kind] = [p for p in description["paths"]["/jobs"]["get"]["parameters"] if p["name"] == "kind"]
    assert kind["schema"]["enum"] == KINDS
    plain = describe(routes(ROUTES), version="1", secured=True)
    assert "enum" not in plain["components"]["schemas"]["JobSpec"]["properties"]["kind"]


def test_security_requirements_depend_on_the_token(description: dict[str, Any]) -> None:
    assert description["paths"]["/jobs"]["post"]["security"] == [{"bearer": []}]
    assert description["paths"]["/jobs"]["get"]["security"] == [{}, {"bearer": []}]
    assert "security" not in description["paths"]["/health"]["get"]
    open_to_its_user = describe(routes(ROUTES), version="1", secured=False)
    assert "securitySchemes" not in open_to_its_user["components"]
    assert AUTH[False] in open_to_its_user["info"]["description"]


def test_write_lists_its_statuses_and_headers(description: dict[str, Any]) -> None:
    told = description["paths"]["/jobs"]["post"]
    assert set(told["responses"]) >= {
        "200",
        "201",
        "400",
        "401",
        "403",
        "413",
        "415",
        "422",
        "429",
        "503",
        "504",
        "507",
    }
    assert {"Idempotency-Key", "Location", "X-P2P-Index"} <= set(told["responses"]["201"]["headers"])
    assert description["components"]["responses"]["Problem503"]["headers"]["Retry-After"]["required"]


def test_docstrings_are_summaries(description: dict[str, Any]) -> None:
    for name, operation in operations(description):
        assert re.fullmatch(r"[A-Z0-9][^{}]{5,160}\.", operation["summary"]), (name, operation["summary"])
        assert "``" not in operation["description"], name


def test_each_path_has_one_tag_with_a_description(description: dict[str, Any]) -> None:
    """Generators make a class of each tag."""
    assert all(len(tag["description"]) > 10 for tag in description["tags"])
    tags = {path: {op["tags"][0] for op in methods.values()} for path, methods in description["paths"].items()}
    assert tags["/alerts"] == tags["/alerts/clear"] == {"alerts"}
    assert all(len(path_tags) == 1 for path_tags in tags.values())


def test_tag_is_the_name_of_the_handlers_module() -> None:
    operation: Declared = next(declared(routes(ROUTES)))
    assert (operation.method, operation.path, operation.tag) == ("GET", "/", "node")


@pytest.mark.system
def test_openapi_module_is_imported_lazily() -> None:
    code = "import sys, p2p.api.app as app; assert app.routes([]) and 'p2p.api.server.openapi' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], check=True)
