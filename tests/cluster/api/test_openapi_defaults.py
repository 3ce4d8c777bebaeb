"""A generated client sends every default of ``/openapi.json`` explicitly, so the node must accept all of them."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from tests.support.nodes import NodeProcess

JOB = {"command": ["true"], "requires": {}}
ATTEMPT = {"id": "none", "attempt": 1, "worker": "w1"}
NAMES = {"nodes": "n1", "secrets": "KEY"}  # path parameters, by the path's first segment; the default is a job id
# Bodies of POST requests without optional fields, by path. A path that is not listed takes ``{}``.
BODIES: dict[str, list[dict[str, Any]]] = {
    "/jobs": [JOB, {"jobs": [JOB]}],
    "/files": [{"name": "data", "root": "ab" * 32, "size": 1, "files": 1}],
    "/files/{name}/rollback": [{"version": 1}],
    "/retention/keep": [{"ids": ["none"]}],
    "/retention/fetched": [{"ids": ["none"]}],
    "/delete-job-files": [{"ids": ["none"]}],
    "/worker/claim": [{"worker": "w1", "resources": {"gpus": [{"uuid": "GPU-0"}]}}],
    "/worker/heartbeat": [{"worker": "w1", "jobs": [{"id": "none", "attempt": 1}]}],
    "/worker/complete": [ATTEMPT, {"items": [ATTEMPT]}],
    "/worker/fail": [{**ATTEMPT, "error": "failed"}, {"items": [{**ATTEMPT, "error": "failed"}]}],
    "/confinement": [{"allow": "n9"}],
    "/definition": [{"text": "kinds: {}"}],
    "/definition/revert": [{"version": 1}],
    "/alerts": [{"name": "backup"}],
    "/alerts/clear": [{"name": "backup"}],
    "/schedules": [{"name": "yearly", "cron": "@yearly", "job": JOB}],
    "/secret-releases": [{"pool": "none"}],
    "/secrets/{name}": [{"value": "a value"}],
    "/admin/token/activate": [{"token": "ab" * 32}],
    "/admin/voters/add": [{"node": "n9"}],
    "/admin/voters/remove": [{"node": "n9"}],
}


def with_defaults(value: Any, schema: dict[str, Any], components: dict[str, Any]) -> Any:
    """Returns `value` with the default of every missing property, at any depth."""
    if "$ref" in schema:
        return with_defaults(value, components[schema["$ref"].rpartition("/")[2]], components)
    for alternative in schema.get("anyOf", ()):
        value = with_defaults(value, alternative, components)
    if isinstance(value, list) and "items" in schema:
        return [with_defaults(item, schema["items"], components) for item in value]
    properties = schema.get("properties", {})
    if not isinstance(value, dict) or not set(schema.get("required", ())) <= set(value) <= set(properties):
        return value
    defaults = {name: inner["default"] for name, inner in properties.items() if "default" in inner}
    return defaults | {name: with_defaults(inner, properties[name], components) for name, inner in value.items()}


def test_every_documented_default_is_accepted(tmp_path: Path) -> None:
    with NodeProcess(tmp_path, ["--no-populate", "--no-worker"]) as node:
        description, job = node.request("GET", "/openapi.json")[1], node.submit(**JOB)
        requests = []
        for template, operations in description["paths"].items():
            path = re.sub(r"\{\w+\}", NAMES.get(template.split("/")[1], job), template)
            for method, operation in operations.items():
                query = urlencode(
                    {
                        parameter["name"]: parameter["schema"].get("default", job)  # required parameters are job ids
                        for parameter in operation["parameters"]
                        if parameter["in"] == "query" and (parameter["required"] or "default" in parameter["schema"])
                    }
                )
                if "requestBody" in operation:
                    schema = operation["requestBody"]["content"]["application/json"]["schema"]
                    for body in BODIES.get(template, [{}]) if method == "post" else [{}]:
                        filled = with_defaults(body, schema, description["components"]["schemas"])
                        if query or filled != body:
                            requests.append((method.upper(), f"{path}?{query}", filled))
                elif query and template != "/events":  # a stream has no final response
                    requests.append((method.upper(), f"{path}?{query}", None))
        responses = [(method, path, *node.request(method, path, body)) for method, path, body in requests]
    assert len(responses) > 50
    assert [response for response in responses if response[2] in (400, 422)] == []
