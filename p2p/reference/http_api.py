"""Generates docs/reference/http-api.md from the same description as ``/openapi.json``."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

from p2p.api.app import routes
from p2p.api.server.openapi import AUTH, INFO, PROBLEMS, describe
from p2p.api.server.policy import OPEN, policy_of
from p2p.api.server.security import SAFE_METHODS
from p2p.features.on_node import ROUTES
from p2p.reference.fields import plain, rows_of, table, type_of

HEAD = """# HTTP API

This page is generated from the code (`python -m p2p.reference`). Every node serves the same description at
`/openapi.json` (OpenAPI 3.1), and a test checks the responses of a running node against it. For longer examples, see
[the guide](../guides/http.md).
"""
CURL = """The examples assume a node on this machine. If the cluster has a token, add `-H @config/header` to each
([how to create that file](../guides/http.md#send-a-token)).
"""
FRESHNESS_PARAMETERS = ("consistency", "min_index")  # described once, under a heading of their own
FRESHNESS_LINK = "[freshness](#freshness)"
Path = tuple[str, str, dict[str, Any]]  # method, path, operation (as OpenAPI has it)


def page() -> str:
    description = describe(routes(ROUTES), version="", secured=True)
    paths = [
        (method.upper(), path, operation)
        for path, methods in description["paths"].items()
        for method, operation in methods.items()
    ]
    shapes = description["components"]["schemas"]
    common = _common_errors(paths)
    lines = [HEAD, "## Endpoints\n", *_overview(description["tags"], paths)]
    lines += ["## Conventions\n", INFO, f"**Authentication**: {AUTH[True]} {AUTH[False]}\n", _for_workers(), CURL]
    lines += ["### Freshness\n", *_freshness(paths), "### Errors\n", *_problems(common)]
    for tag in description["tags"]:
        lines += [f"## {_title(tag)}\n", f"{tag['description']}\n"]
        before: tuple[str, list[str]] = ("", [])
        for method, path, operation in paths:
            if operation["tags"] == [tag["name"]]:
                details = list(_details(operation, shapes, common[method in SAFE_METHODS]))
                lines += [f"### {method} {path}\n", _purpose(operation)]
                if details == before[1] and len(details) > 1:
                    lines.append(f"The parameters and responses are those of [{before[0]}](#{_slug(before[0])}).\n")
                else:
                    lines += details
                    before = f"{method} {path}", details
                lines.append(f"```console\n{_curl(method, path, operation)}\n```\n")
    lines += ["## Schemas\n", "The objects in request and response bodies.\n"]
    for name, schema in sorted(shapes.items()):
        lines += _shape(name, schema, bodies=_bodies(description))
    return "\n".join(lines).rstrip() + "\n"


def _title(tag: dict[str, Any]) -> str:
    return str(tag["name"]).capitalize()


def _overview(tags: list[dict[str, Any]], paths: list[Path]) -> list[str]:
    """Returns the table of all endpoints, by tag."""
    rows = []
    for tag in tags:
        rows.append([f"**[{_title(tag)}](#{_slug(_title(tag))})**", "", ""])
        for method, path, operation in paths:
            if operation["tags"] == [tag["name"]]:
                link = f"[{method} {path}](#{_slug(f'{method} {path}')})"
                rows.append([link, operation["x-role"], operation["summary"]])
    return table(("path", "role", "purpose"), rows)


def _slug(heading: str) -> str:
    """The anchor that Markdown gives to a heading."""
    kept = "".join(letter for letter in heading.lower() if letter.isalnum() or letter in " -_")
    return kept.strip().replace(" ", "-")


def _common_errors(paths: list[Path]) -> dict[bool, set[str]]:
    """Returns the error statuses common to all reads (True) and to all writes (False)."""
    found: dict[bool, set[str]] = {}
    for method, _, operation in paths:
        if operation["x-role"] != OPEN.label:
            found.setdefault(method in SAFE_METHODS, set(_errors(operation))).intersection_update(_errors(operation))
    return found


def _errors(operation: dict[str, Any]) -> list[str]:
    return [status for status, answer in operation["responses"].items() if "$ref" in answer]


def _for_workers() -> str:
    paths = {
        re.sub(r":(?:\{[^}]*\}|[^}])*", "", route.path) for route in routes(ROUTES) if policy_of(route).for_workers
    }
    listed = ", ".join(f"`{path}`" for path in sorted(paths))
    return f"The worker's credential of an untrusted node is accepted only by these internal endpoints: {listed}.\n"


def _problems(common: dict[bool, set[str]]) -> list[str]:
    def where(status: str) -> str:
        kinds = [kind for safe, kind in ((True, "reads"), (False, "writes")) if status in common[safe]]
        return " and ".join(kinds) if kinds else "endpoints that list it"

    rows = ([str(status), meaning, where(str(status))] for status, meaning in PROBLEMS.items())
    return table(("status", "meaning", "returned by"), rows)


def _freshness(paths: list[Path]) -> Iterator[str]:
    """The parameters and headers that most reads of the queue have."""
    yield (
        "Endpoints marked *freshness* accept these parameters, and report the data's age in `as_of` and in headers:\n"
    )
    found = {
        parameter["name"]: parameter
        for _, _, operation in paths
        for parameter in operation["parameters"]
        if parameter["name"] in FRESHNESS_PARAMETERS
    }
    yield from table(
        ("parameter", "type", "default", "meaning"), (_parameter(found[name]) for name in FRESHNESS_PARAMETERS)
    )
    headers = {
        name: header["description"]
        for _, _, operation in paths
        for answer in operation["responses"].values()
        for name, header in answer.get("headers", {}).items()
        if name.startswith("X-P2P-") and _is_fresh(answer)
    }
    yield from table(("header", "meaning"), ([f"`{name}`", meaning] for name, meaning in headers.items()))


def _is_fresh(answer: dict[str, Any]) -> bool:
    return "X-P2P-Age-Seconds" in answer.get("headers", {})


def _purpose(operation: dict[str, Any]) -> str:
    text = (
        operation["description"] if operation["description"].startswith(operation["summary"]) else operation["summary"]
    )
    return plain(text) + "\n"


def _details(operation: dict[str, Any], shapes: dict[str, Any], common: set[str]) -> Iterator[str]:
    """Yields the parameters, body and responses of an operation, and the errors specific to it."""
    own = [parameter for parameter in operation["parameters"] if parameter["name"] not in FRESHNESS_PARAMETERS]
    if own:
        yield from table(("parameter", "type", "default", "meaning"), map(_parameter, own))
    if "requestBody" in operation:
        yield from _body(operation["requestBody"]["content"]["application/json"]["schema"], shapes)
    if operation["x-checked-beyond"]:
        yield "Also checked:\n"
        yield "".join(f"- `{field}`: {check}\n" for field, check in operation["x-checked-beyond"].items())
    takes = [
        f"`{parameter['name']}`" for parameter in operation["parameters"] if parameter["name"] in FRESHNESS_PARAMETERS
    ]
    answers = [
        _answer(status, response) for status, response in operation["responses"].items() if "$ref" not in response
    ]
    special = [f"[{status}](#errors)" for status in _errors(operation) if status not in common]
    yield "; ".join(answers) + (f"; or {', '.join(special)}" if special else "") + ".\n"
    tokenless = ", or no token from the node's own user" if operation.get("x-tokenless") else ""
    by = f"Role: {operation['x-role']}{tokenless}. Served by {operation['x-answered-by']}"
    yield f"{by}; {FRESHNESS_LINK}: {', '.join(takes)}.\n" if takes else f"{by}.\n"


def _parameter(parameter: dict[str, Any]) -> list[str]:
    schema = parameter["schema"]
    default = f"`{schema['default']}`" if "default" in schema else "**required**" if parameter["required"] else ""
    place = {"header": " (header)", "path": " (path)"}.get(parameter["in"], "")
    return [f"`{parameter['name']}`{place}", type_of(schema, parameter["name"]), default, parameter["description"]]


def _body(schema: dict[str, Any], shapes: dict[str, Any]) -> Iterator[str]:
    """Describes a request body: a single schema with all its fields, or several schemas by name."""
    name = schema.get("$ref", "").rpartition("/")[2]
    fields = shapes.get(name, {}).get("properties")
    if name and not fields:
        yield "The body has no fields: `{}`.\n"
    elif name:
        yield from table(("field", "type", "default", "meaning"), rows_of(shapes[name], defaults=True))
    else:
        yield f"Request body: {type_of(schema)}.\n"


def _answer(status: str, answer: dict[str, Any]) -> str:
    """``**201** [Submitted](#submitted): taken; with `Location` ``"""
    medias = answer.get("content", {})
    forms = [type_of(body["schema"]) if media == "application/json" else f"`{media}`" for media, body in medias.items()]
    what = forms[0] if next(iter(medias), "") == "application/json" else ", ".join(forms)
    about = "" if answer["description"] in ("done", "the current state") else f": {answer['description']}"
    fresh = _is_fresh(answer)
    headers = [f"`{name}`" for name in answer.get("headers", ()) if not (fresh and name.startswith("X-P2P-"))]
    return f"**{status}** {what}{about}" + (f" (with {', '.join(headers)})" if headers else "")


def _shape(name: str, schema: dict[str, Any], bodies: set[str]) -> Iterator[str]:
    yield f"### {name}\n"
    if schema.get("description"):
        yield plain(" ".join(schema["description"].replace("``", "`").split())) + "\n"
    if "enum" in schema:
        yield f"One of {type_of(schema)}.\n"
    elif not schema.get("properties"):
        yield "It has no fields.\n"
    elif name in bodies:
        yield from table(("field", "type", "default", "meaning"), rows_of(schema, defaults=True))
    else:
        yield from table(("field", "type", "meaning"), rows_of(schema, defaults=False))


def _bodies(description: dict[str, Any]) -> set[str]:
    """Returns the names of the schemas used in request bodies. Only these have defaults."""
    found: set[str] = set()
    waiting = [operation.get("requestBody") for path in description["paths"].values() for operation in path.values()]
    while waiting:
        inner = waiting.pop()
        if isinstance(inner, dict):
            name = str(inner.get("$ref", "")).rpartition("/")[2]
            if name in description["components"]["schemas"] and name not in found:
                found.add(name)
                waiting.append(description["components"]["schemas"][name])
            waiting += inner.values()
        elif isinstance(inner, list):
            waiting += inner
    return found


def _curl(method: str, path: str, operation: dict[str, Any]) -> str:
    url = f"localhost:8770{path}".replace("{id}", "$ID").replace("{name}", "$NAME").replace("{path}", "$FILE")
    url = url.replace("{user}", "$NAME").replace("{node}", "$NAME")
    url = url.replace("{type}", "queue_populator").replace("{asset}", "app.css")
    asked = [
        parameter["name"]
        for parameter in operation.get("parameters", ())
        if parameter["in"] == "query" and parameter["required"]
    ]
    url += "".join(f"?{name}=$ID" for name in asked)
    quoted = f'"{url}"' if "$" in url else url
    if method == "GET":
        return f"$ curl -s {quoted}"
    body = operation["requestBody"]["content"]["application/json"].get("example", {})
    sent = json.dumps(body, ensure_ascii=False)
    order = "" if method == "POST" else f"-X {method} "  # with -d it is a POST
    return f"$ curl -s {order}{quoted} -H 'Content-Type: application/json' -d '{sent}'"
