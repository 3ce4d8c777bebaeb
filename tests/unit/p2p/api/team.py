"""Two in-process nodes with a token and four users. Node `a` leads, and requests go through `b`."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from p2p.access.users import Users
from tests.unit.p2p.api.boxes import TOKEN, Answer, Boxes, boxes

USERS = {"ann": "member", "bob": "member", "vic": "viewer", "ada": "admin"}


class Team:
    """`tokens` has the users' tokens by name, and the cluster token as ``cluster``."""

    def __init__(self, nodes: Boxes) -> None:
        self.nodes, self.tokens = nodes, {"cluster": TOKEN}

    def headers(self, who: str) -> dict[str, str]:
        return {"Authorization": f"Bearer {self.tokens[who]}"}

    async def ask(self, who: str, method: str, path: str, body: Any = None, **headers: str) -> Answer:
        sent = (
            self.headers(who)
            | {"Accept-Encoding": "identity"}
            | {name.replace("_", "-"): value for name, value in headers.items()}
        )
        return await self.nodes.b.ask(method, path, {} if body is None and method != "GET" else body, headers=sent)

    async def do(self, who: str, method: str, path: str, body: Any = None, **headers: str) -> Any:
        """The body of a request that must succeed."""
        answer = await self.ask(who, method, path, body, **headers)
        assert answer.status in (200, 201), answer.body
        return answer.body

    async def submit(self, who: str, **job: Any) -> str:
        return (await self.do(who, "POST", "/jobs", {"command": ["true"], **job}))["id"]

    async def job(self, id: str, who: str = "cluster") -> dict[str, Any]:
        return await self.do(who, "GET", f"/jobs/{id}")


@pytest.fixture
async def team(tmp_path: Path) -> AsyncIterator[Team]:
    async with boxes(tmp_path, "a b", token=TOKEN) as nodes:
        await nodes.elect(nodes.a)
        made = Team(nodes)
        users = Users(nodes.a.context.access)
        for name, role in USERS.items():
            made.tokens[name] = (await users.add(name, role, None))["token"]
        yield made
