"""Checks a node's responses strictly against its own ``/openapi.json``. Undocumented or missing fields, statuses,
content types and project headers are errors."""

from __future__ import annotations

import re
from typing import Any

import jsonschema_rs

from tests.support.nodes import NodeProcess


class Described:
    """A node and its OpenAPI document. `asked` collects the (method, path template) of each request."""

    def __init__(self, node: NodeProcess) -> None:
        self.node = node
        status, told = node.request("GET", "/openapi.json")
        assert status == 200, told
        self.told: dict[str, Any] = told
        self.asked: set[tuple[str, str]] = set()
        self._components = {"schemas": closed(told["components"]["schemas"])}

    @property
    def operations(self) -> set[tuple[str, str]]:
        return {(method.upper(), path) for path, methods in self.told["paths"].items() for method in methods}

    def ask(self, method: str, path: str, body: Any = None, *, status: int = 200, **more: Any) -> Any:
        """Send a request, validate the response and return its body. `more` may have `headers`."""
        got, headers, answer = self.node.exchange(method, path, body, **more)
        assert got == status, (method, path, got, answer)
        template = self._template(method, path.partition("?")[0])
        self.asked.add((method, template))
        self.check(method, template, got, headers, answer)
        return answer

    def check(self, method: str, template: str, status: int, headers: dict[str, str], answer: Any) -> None:
        operation = self.told["paths"][template][method.lower()]
        where = f"{method} {template} {status}"
        assert str(status) in operation["responses"], f"{where} is not described"
        described = self._resolved(operation["responses"][str(status)])
        media = headers.get("content-type", "").partition(";")[0]
        content = described.get("content", {})
        assert media in content or "*/*" in content or not content, f"{where}: {media}"
        if content:
            schema = closed(content.get(media) or content["*/*"])["schema"]
            problems = self._problems(schema, answer)
            assert [] in problems, f"{where}: {problems}"
        self._check_headers(where, described.get("headers", {}), headers)

    def _problems(self, schema: dict[str, Any], answer: Any) -> list[list[str]]:
        """The validation errors for each alternative of the schema."""
        shapes = schema.get("anyOf", [schema])
        return [
            [
                f"{'/'.join(map(str, e.instance_path))}: {e.message[-300:]}"
                for e in jsonschema_rs.validator_for({**shape, "components": self._components}).iter_errors(answer)
            ]
            for shape in shapes
        ]

    @staticmethod
    def _check_headers(where: str, described: dict[str, Any], headers: dict[str, str]) -> None:
        known = {name.lower(): header for name, header in described.items()}
        missing = [name for name, header in known.items() if header["required"] and name not in headers]
        assert not missing, f"{where}: no {missing}"
        ours = {name for name in headers if name.startswith("x-p2p-")} | ({"location", "retry-after"} & set(headers))
        assert ours <= set(known), f"{where}: {ours - set(known)} is not described"
        for name in known.keys() & headers.keys():
            kind = known[name]["schema"].get("type")
            value: Any = {"integer": int, "number": float}.get(kind, str)(headers[name])
            assert jsonschema_rs.is_valid(known[name]["schema"], value), f"{where}: {name}: {value}"

    def _resolved(self, answer: dict[str, Any]) -> dict[str, Any]:
        if "$ref" not in answer:
            return answer
        found: dict[str, Any] = self.told["components"]["responses"][answer["$ref"].rpartition("/")[2]]
        return found

    def _template(self, method: str, path: str) -> str:
        """The matching path template with the fewest parameters. In file paths, the last parameter may contain
        slashes."""
        fitting = []
        for known, template in self.operations:
            pattern = re.sub(r"\\\{\w+\\\}", "[^/]+", re.escape(template))
            if "/files/" in template or template.startswith("/download/"):
                pattern = ".+".join(pattern.rsplit("[^/]+", 1))
            if known == method and re.fullmatch(pattern, path):
                fitting.append(template)
        assert fitting, f"{method} {path} is not described"
        return min(fitting, key=lambda template: template.count("{"))


def closed(schema: Any) -> Any:
    """A copy of the schema in which objects allow no additional properties."""
    if isinstance(schema, list):
        return [closed(item) for item in schema]
    if not isinstance(schema, dict):
        return schema
    told = {name: closed(value) for name, value in schema.items()}
    if isinstance(told.get("properties"), dict) and told.get("type") == "object":
        told.setdefault("additionalProperties", False)
    return told
