"""The node does nothing for a member's job that the job could not do itself. An admin's job is the control of each row.

The races are in tests/unit/p2p/worker/behalf.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from coordination.http.link import Link, address
from p2p.transfer.sending.scan import scan
from p2p.transfer.sending.upload import upload
from tests.support.nodes import NodeProcess
from tests.support.platforms import containers
from tests.support.secured import TOKEN, log_of
from tests.support.servers import registry
from tests.support.servers.package_index import Index, make_wheel

SECRET = "a-made-up-private-text"
SETTING = "work.shared_paths"


class Site(NamedTuple):
    node: NodeProcess
    folder: Path
    tokens: dict[str, str]
    names: dict[str, str]  # for the placeholders in a row
    index: Index

    def submit(self, user: str, script: str, **fields: Any) -> str:
        body = json.dumps({"command": ["sh", "-ec", script], "max_attempts": 1, "requires": {"cpus": 0.01}, **fields})
        for name, value in self.names.items():
            body = body.replace(f"<{name}>", value)
        headers = {"Authorization": f"Bearer {self.tokens[user]}"}
        status, answer = self.node.request("POST", "/jobs", json.loads(body), headers=headers)
        assert status == 201, answer
        return answer["id"]

    def finish(self, job: str) -> dict[str, Any]:
        return self.node.wait_for(job, "completed", "failed")

    def text(self, job: str, path: str) -> str:
        return str(self.node.request("GET", f"/jobs/{job}/files/{path}")[1])


def send(node: NodeProcess, folder: Path, files: dict[str, str]) -> str:
    folder.mkdir()
    for name, text in files.items():
        (folder / name).write_text(text)
    scanned, link = scan(folder), Link(address("n1", node.address, token=TOKEN, tls=None))
    try:
        upload(link, scanned)
    finally:
        link.close()
    return scanned.tree.root


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp("behalf")
    for name in ("private", "shared", "index", "registry", "node/config"):
        (folder / name).mkdir(parents=True)
    for name in ("private/secret", "index/secret"):
        (folder / name).write_text(SECRET)
    (folder / "shared/data").write_text("open to all\n")
    (folder / "node/config/token").touch(mode=0o600)
    (folder / "node/config/token").write_text(TOKEN)
    make_wheel(folder / "index", "tiny_data")
    registry.publish(folder / "registry", "tools:1", [registry.busybox_layer({"app/marker": "of the image\n"})])
    registry.publish(folder / "registry", "private:1", [registry.busybox_layer({"etc/marker": SECRET})])
    work = {"shared_paths": [f"{folder}/shared:rw"]}
    node = NodeProcess(
        folder / "node",
        ["--no-populate", "--host", "127.0.0.1"],
        {"auth_token_file": f"{folder}/node/config/token", "work": work},
    )
    with (
        containers.engine("podman") as engine,
        containers.registry_of(folder / "registry") as public,
        containers.registry_of(folder / "registry", private=True) as private,
        Index(folder / "index") as index,
    ):
        login = base64.b64encode(f"{registry.USERNAME}:{registry.PASSWORD}".encode()).decode()
        (folder / "private/auth.json").write_text(json.dumps({"auths": {private: {"auth": login}}}))
        node.environment |= engine.variables | {"REGISTRY_AUTH_FILE": f"{folder}/private/auth.json"}
        node.token, node.environment["UV_DEFAULT_INDEX"] = TOKEN, index.url
        with node:
            assert node.request("POST", "/confinement", {"enabled": True})[0] == 200
            roles = {"root": "admin", "ann": "member", "bob": "member"}
            tokens = {n: node.request("POST", "/users", {"name": n, "role": r})[1]["token"] for n, r in roles.items()}
            names = {
                "private": f"{folder}/private",
                "shared": f"{folder}/shared",
                "loopback": index.base,
            }
            names |= {"image": f"{public}/tools:1", "private image": f"{private}/private:1"}
            names["upload"] = send(node, folder / "upload", {"notes": "uploaded\n"})
            yield Site(node, folder, tokens, names, index)


def prints(site: Site, job: str) -> bool:
    return SECRET in log_of(site.node, job)


def publishes(path: str) -> Callable[[Site, str], bool]:
    return lambda site, job: SECRET in site.text(job, path)


def shares_a_file_with_the_store(site: Site, job: str) -> bool:
    assert site.text(job, "model") == job.rjust(200_000)  # a smaller output is never linked
    return (site.node.data / f"jobs/{job}.1/outputs/model").stat().st_nlink > 1


class Row(NamedTuple):
    script: str
    fields: dict[str, Any]
    gets_through: Callable[[Site, str], bool] = prints
    message: tuple[str, ...] = ("<private>", SETTING)  # in the member's error or warnings


IMAGE, LINKED = {"image": "<image>"}, {"working_dir": "<upload>", "links": {"out": "<private>"}}
OUT, SHOW = {"outputs": ["out"]}, "cat data"
ROWS = {
    "cwd of a container": Row("cat secret", IMAGE | {"cwd": "<private>"}),
    "link of a container": Row("cat out/secret", IMAGE | LINKED),
    "node's login, and the image that it pulled": Row(
        "cat /etc/marker", {"image": "<private image>"}, message=("give the secrets",)
    ),
    "output in a cwd": Row("true", {"cwd": "<private>", "outputs": ["secret"]}, publishes("secret")),
    "output behind a setup's link": Row(
        "true", {"working_dir": "<upload>", "setup": "ln -s <private> out"} | OUT, publishes("out/secret")
    ),
    "output that becomes a link": Row("ln -s <private> out", OUT, publishes("out/secret")),
    "output folder that becomes a link": Row(
        'rmdir "$P2P_OUTPUT_DIR"; ln -s <private> "$P2P_OUTPUT_DIR"', {}, publishes("secret")
    ),
    "hard link to the store": Row(
        'printf %200000s $P2P_JOB_ID > "$P2P_OUTPUT_DIR/model"', {}, shares_a_file_with_the_store, ()
    ),
    "file input": Row(SHOW, {"inputs": {"data": "file://<private>/secret"}}),
    "loopback input": Row(SHOW, {"inputs": {"data": "<loopback>/secret"}}, message=("an address of the node itself",)),
}


@pytest.mark.parametrize("name", ROWS)
def test_node_does_it_for_an_admin_and_refuses_it_to_a_member(site: Site, name: str) -> None:
    row = ROWS[name]
    control = site.finish(site.submit("root", row.script, **row.fields))  # first, so that it fills the caches
    assert row.gets_through(site, control["id"]), control["error"]
    record = site.finish(site.submit("ann", row.script, **row.fields))
    assert not row.gets_through(site, record["id"])
    for words in row.message:
        assert words.replace("<private>", site.names["private"]) in f"{record['error']} {record['warnings']}"


def test_refused_job_is_not_retried_on_its_node(site: Site) -> None:
    site.node.wait_until_workers_are_known()
    record = site.finish(site.submit("ann", "true", cwd="<private>", outputs=["secret"], max_attempts=5))
    assert (record["state"], record["attempt"]) == ("failed", 1)


def test_member_uses_an_image_with_a_login_and_a_shared_folder(site: Site) -> None:
    assert site.node.request("POST", "/secrets/REGISTRY_PASSWORD?user=bob", {"value": registry.PASSWORD})[0] == 200
    login = {"env": {"REGISTRY_USERNAME": registry.USERNAME}, "secrets": ["REGISTRY_PASSWORD"]}
    script = "cat /etc/marker data; echo saved > model"
    job = site.submit("bob", script, image="<private image>", cwd="<shared>", outputs=["model"], **login)
    assert site.finish(job)["error"] is None
    assert (log_of(site.node, job), site.text(job, "model")) == (f"{SECRET}open to all\n", "saved\n")


TRAIN = """
python -c 'import tiny_data'; cat data; mkdir -p out
if [ -e out/state ]; then echo resumed >> "$(cat out/state)/out/log"; touch out/state
else pwd -P > out/state; exit 1; fi
"""


@pytest.mark.campaign("variants")
def test_members_job_resumes_with_its_inputs_in_an_environment_that_is_built_once_for_each_user(site: Site) -> None:
    root = send(site.node, site.folder / "project", {"requirements.txt": "tiny-data\n"})
    fields = {"working_dir": root, "environment": "requirements.txt", "inputs": {"data": "file://<shared>/data"}} | OUT
    job = site.submit("ann", TRAIN, max_attempts=2, retry_backoff_seconds=0, **fields)
    record = site.finish(job)
    assert (record["state"], record["warnings"]) == ("completed", []), record["error"]
    assert (log_of(site.node, job), site.text(job, "out/log")) == ("open to all\n", "resumed\n")

    def builds_for(user: str) -> tuple[bool, int]:
        job = site.submit(user, "python -c 'import tiny_data'; mkdir out", env={"SEED": "2"}, **fields)
        assert site.finish(job)["state"] == "completed"
        return bool(log_of(site.node, job, "stderr")), site.index.downloads()["tiny_data-1.0-py3-none-any.whl"]

    assert builds_for("ann") == (False, 1)
    assert builds_for("bob") == (True, 2), "neither the environment nor the cache of packages is shared"


@pytest.mark.campaign("variants")
def test_members_job_resumes_in_its_copy_of_an_images_directory(site: Site) -> None:
    script = "cat marker; mkdir -p /out/run; [ -e /out/run/state ] || { echo saved > /out/run/state; exit 1; }"
    script += "; echo resumed >> /out/run/state"
    fields = {"image_mode": "docker", "cwd": "/app", "outputs": ["/out/run"], "retry_backoff_seconds": 0}
    record = site.finish(site.submit("ann", script, max_attempts=2, **IMAGE, **fields))
    assert (record["state"], log_of(site.node, record["id"])) == ("completed", "of the image\n"), record["error"]
