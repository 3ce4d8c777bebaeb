"""Jobs use the real ``huggingface_hub`` against a hub on loopback, which counts the bytes that it sends."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.support import forked_shell
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until
from tests.support.platforms import containers
from tests.support.secured import TOKEN, log_of
from tests.support.servers import registry
from tests.support.servers.hub import Hub
from tests.support.sources.documents import Page, run

campaign = pytest.mark.campaign("libraries")
MODEL = {"config.json": b"{}", "model.safetensors": b"weights " * 10_000, "onnx/model.onnx": b"graph"}
SIZE = sum(map(len, MODEL.values()))
KEY = "hf_madeUpTokenOfAnn"
LOAD = """
import sys, pathlib, huggingface_hub as hub
for name in sys.argv[1:]:
    folder = pathlib.Path(hub.snapshot_download(name))
    assert pathlib.Path(hub.hf_hub_download(name, "config.json")).parent == folder
    print(sum(len(file.read_bytes()) for file in folder.rglob("*") if file.is_file()), "bytes")
"""


def load(*names: str) -> list[str]:
    return [sys.executable, "-c", LOAD, *names]


def environment(hub: Hub, folder: Path) -> dict[str, str]:
    """Each node is on a host of its own."""
    return hub.variables | {"XDG_CACHE_HOME": f"{folder}/host-cache"}


@pytest.fixture(scope="module")
def hub() -> Iterator[Hub]:
    with Hub() as hub:
        yield hub


def test_three_nodes_cause_one_download(hub: Hub, tmp_path: Path) -> None:
    hub.push("org/shared", MODEL)
    with ClusterProcesses(tmp_path, 3, flags=["--no-populate"]) as cluster:
        for node in cluster.all:
            node.environment = environment(hub, node.folder)
        cluster.start()
        first = cluster.all[0]
        wait_until(lambda: len(first.request("GET", "/nodes")[1].get("nodes", ())) == 3)
        more = {"n1": (), "n2": ("--env", "HF_HUB_OFFLINE=1"), "n3": ("--env", "P2P_INPUT_MODE=overlay")}
        submit = ("submit", "--max-attempts", 1, "--input", "hf://org/shared")
        jobs = [p2pctl(*submit, "--node", n, *more[n], "--", *load("org/shared"), via=first).id for n in more]
        for job in jobs:
            record = first.wait_for(job, "completed", "failed")
            assert (log_of(first, job), record["warnings"]) == (f"{SIZE} bytes\n", []), record["error"]
    assert hub.sent["org/shared"] == SIZE


class Site(NamedTuple):
    node: NodeProcess
    tokens: dict[str, str]
    image: str

    def ask(self, user: str, method: str, path: str, body: Any = None) -> Any:
        return self.node.request(method, path, body, headers={"Authorization": f"Bearer {self.tokens[user]}"})[1]

    def finish(self, user: str, command: list[str] | str, **fields: Any) -> dict[str, Any]:
        words = ["sh", "-ec", command] if isinstance(command, str) else command
        job = self.ask(user, "POST", "/jobs", {"command": words, "max_attempts": 1, **fields})["id"]
        return self.node.wait_for(job, "completed", "failed") | {"out": log_of(self.node, job)}

    def output(self, user: str, command: list[str] | str, **fields: Any) -> str:
        record = self.finish(user, command, **fields)
        assert record["state"] == "completed", record["error"]
        return record["out"]

    def clean(self) -> None:
        login = {"RINGRIFT_CLUSTER_AUTH_TOKEN": TOKEN}
        wait_until(
            lambda: "caches remain" not in p2pctl("nodes", "clean", "--caches", "n1", via=self.node, **login).out
        )


@pytest.fixture(scope="module")
def site(hub: Hub, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Ann and Bob are confined members, and Eve and Joe are admins."""
    folder = tmp_path_factory.mktemp("hub")
    for name in ("registry", "node/config"):
        (folder / name).mkdir(parents=True)
    (folder / "node/config/token").touch(mode=0o600)
    (folder / "node/config/token").write_text(TOKEN)
    baked = {"models/hub/models--org--baked/refs/main": "baked\n"}
    registry.publish(folder / "registry", "tools:1", [registry.busybox_layer({})])
    registry.publish(folder / "registry", "tools:2", [registry.busybox_layer(baked)], Env=["HF_HOME=/models"])
    settings = {"auth_token_file": f"{folder}/node/config/token"}
    node = NodeProcess(folder / "node", ["--no-populate", "--host", "127.0.0.1"], settings)
    with containers.engine("podman") as engine, containers.registry_of(folder / "registry") as images:
        node.token, node.environment = TOKEN, engine.variables | environment(hub, node.folder)
        with node:
            assert node.request("POST", "/confinement", {"enabled": True})[0] == 200
            roles = {"ann": "member", "bob": "member", "eve": "admin", "joe": "admin"}
            tokens = {n: node.request("POST", "/users", {"name": n, "role": r})[1]["token"] for n, r in roles.items()}
            yield Site(node, tokens, f"{images}/tools")


@campaign
@pytest.mark.parametrize(("user", "downloads"), [("ann", 2), ("eve", 1)])
@pytest.mark.parametrize("inputs", [[], ["hf://org/input"]], ids=["alone", "beside-an-input"])
def test_download_of_a_job_is_kept_and_only_that_of_a_confined_job_is_evicted(
    site: Site, hub: Hub, user: str, downloads: int, inputs: list[str]
) -> None:
    hub.push(name := f"org/kept-{user}-{len(inputs)}", MODEL)
    hub.push("org/input", MODEL)
    site.output(user, load(name), inputs=inputs)
    wait_until(lambda: site.finish(user, load(name), env={"HF_HUB_OFFLINE": "1"})["out"] == f"{SIZE} bytes\n")
    site.output(user, load(name))
    site.output(user, load(name), inputs=inputs, env={"HF_HUB_OFFLINE": "1"})
    assert hub.sent[name] == SIZE
    site.clean()
    site.output(user, load(name))
    assert hub.sent[name] == downloads * SIZE


@campaign
@pytest.mark.parametrize(("owner", "other"), [("ann", "bob"), ("eve", "joe"), ("eve", "bob")])
def test_gated_model_is_private_to_its_user(site: Site, hub: Hub, owner: str, other: str) -> None:
    hub.push(name := f"org/gated-{owner}-{other}", MODEL | {"config.json": name.encode()}, token=KEY)
    site.ask(owner, "POST", "/secrets/HF_TOKEN", {"value": KEY})
    inputs = [f"hf://{name}"]
    for _ in range(2):
        site.output(owner, load(name), inputs=inputs, secrets=["HF_TOKEN"])
    assert hub.sent[name] == SIZE - 2 + len(name)
    if other == "bob":  # jobs that are not confined share the host's cache
        site.output(owner, load(name), secrets=["HF_TOKEN"])  # now it is in the owner's cache too

    error = site.finish(other, "true", inputs=inputs)["error"]
    assert "--secret" in error and ".. " not in error
    assert site.finish(other, "true", inputs=inputs, env={"HF_TOKEN": "hf_wrong"})["state"] == "failed"
    assert site.finish(other, load(name))["state"] == "failed"
    storage = (site.node.data / "jobs").resolve().parent
    if other == "bob":
        assert site.output(other, f"grep -rsl {name} {storage} {site.node.folder} | grep -v $P2P_JOB_DIR || true") == ""
    kept = [path for top in ("hf-cache", "homes") for path in (storage / top).rglob("*") if path.is_file()]
    assert not [path for path in kept if KEY.encode() in path.read_bytes()]

    roots = {path.name[:64] for path in (site.node.data / "files/trees").iterdir()}
    pages = ("/file-usage", "/files", "/missing-files", "/nodes", "/nodes/n1/files", "/status", "/jobs")
    seen = str([site.ask(other, "GET", page) for page in pages])
    assert roots and not [root for root in roots if root in seen]


@campaign
def test_job_that_changes_its_input_changes_it_for_no_other_job(site: Site, hub: Hub) -> None:
    hub.push("org/changed", MODEL)
    files = '"$HF_HUB_CACHE"/models--org--changed/snapshots/*/config.json'
    site.output("bob", f"for file in {files}; do echo changed > $file; done", inputs=["hf://org/changed"])
    for user in ("ann", "bob"):
        assert site.output(user, f"cat {files}", inputs=["hf://org/changed"]) == "{}"


@campaign
def test_revisions_datasets_and_single_files_are_in_the_cache(site: Site, hub: Hub) -> None:
    commit = hub.push("org/versions", {"a": b"first"})
    hub.push("org/versions", {"a": b"second", "in/b": b"third"}, "refs/pr/1")
    hub.push("datasets/org/rows", {"train/0.csv": b"row", "test/0.csv": b"unused"})
    inputs = {
        "old": f"hf://org/versions@{commit}",
        "new.txt": "hf://org/versions@refs/pr/1/a",
        "other.txt": "hf://org/versions@refs%2Fpr%2F1/in/b",
        "rows": "hf://datasets/org/rows/train",
    }
    program = f"""from huggingface_hub import hf_hub_download as get
found = [get("org/versions", "a", revision="{commit}"), get("org/rows", "train/0.csv", repo_type="dataset")]
found += [get("org/versions", name, revision="refs/pr/1") for name in ("a", "in/b")]
print(*(open(path).read() for path in [*found, "old/a", "new.txt", "rows/0.csv"]))"""
    for offline in "01":
        said = site.output("eve", [sys.executable, "-c", program], inputs=inputs, env={"HF_HUB_OFFLINE": offline})
        assert said == "first row second third first second row\n"
    assert (hub.sent["org/versions"], hub.sent["datasets/org/rows"]) == (16, 3)


@campaign
def test_cache_that_a_job_or_its_program_names_is_used(site: Site, hub: Hub, tmp_path: Path) -> None:
    hub.push("org/own", MODEL)
    record = site.finish("eve", load("org/own"), env={"HF_HUB_CACHE": f"{tmp_path}/a"}, inputs=["hf://org/own"])
    assert "because the job sets HF_HUB_CACHE" in str(record["warnings"])
    site.output("eve", load("org/own"), env={"HF_HOME": f"{tmp_path}/b"})
    site.output("eve", ["env", f"HF_HOME={tmp_path}/c", *load("org/own")])
    site.output("eve", ["env", f"XDG_CACHE_HOME={tmp_path}/d", *load("org/own")])
    caches = ("a", "b/hub", "c/hub", "d/huggingface/hub")
    assert all((tmp_path / cache / "models--org--own").is_dir() for cache in caches)


@campaign
@pytest.mark.parametrize("user", ["ann", "eve"])
def test_job_without_an_image_or_an_input_gets_no_variable_and_no_folder(site: Site, user: str) -> None:
    shutil.rmtree(cache := site.node.folder / "host-cache", ignore_errors=True)
    assert site.output(user, "env | grep -E '^(P2P_)?HF_(HOME|.*CACHE)' || true") == ""
    assert not (cache / "huggingface").exists()


@campaign
def test_login_and_cache_of_the_host_are_used_and_never_deleted(site: Site, hub: Hub) -> None:
    hub.push("org/of-host", MODEL, token=KEY)
    hub.push("org/beside", MODEL)
    home = site.node.folder / "host-cache/huggingface"
    try:
        write = f"mkdir -p {home}; echo {KEY} > {home}/token; echo rows > {home}/recorded; echo $HF_HOME"
        assert site.output("eve", write, inputs=["hf://org/beside"]) == "\n"
        site.output("eve", load("org/of-host"), inputs=["hf://org/beside"])
        wait_until(lambda: len(list(home.glob("hub/models--org--of-host/snapshots/*/**/*.*"))) == len(MODEL))
        site.output("joe", load("org/of-host", "org/beside"), inputs=["hf://org/beside"], env={"HF_HUB_OFFLINE": "1"})
        site.clean()
        assert (home / "recorded").exists() and (home / "hub/models--org--of-host").exists()
        assert not (home / "hub/models--org--beside").exists()
    finally:
        shutil.rmtree(home, ignore_errors=True)


@campaign
@pytest.mark.parametrize(("user", "other"), [("ann", "bob"), ("eve", "joe")])
def test_job_in_an_image_has_its_inputs_and_its_users_cache(site: Site, hub: Hub, user: str, other: str) -> None:
    hub.push("org/in-image", MODEL)
    plain, baked, inputs = f"{site.image}:1", f"{site.image}:2", ["hf://org/in-image"]
    read = 'cd "$HF_HUB_CACHE/models--org--in-image"; cat snapshots/$(cat refs/main)/config.json'
    enter = 'cd "${HF_HUB_CACHE:-$HOME/.cache/huggingface/hub}"'
    write = "mkdir -p {0}/snapshots; echo {0} > {0}/snapshots/file"
    assert site.output(user, "env | grep -E '^HF_(HOME|.*CACHE)' || true", image=plain) == ""
    site.output(user, f"{enter}; {write.format('models--a')}; echo login > ~/.cache/huggingface/token", image=plain)
    assert site.output(user, f"{enter}; {write.format('models--b')}; {read}", image=plain, inputs=inputs) == "{}"
    look = f"{enter}; cat ~/.cache/huggingface/token models--[ab]/snapshots/file || true"
    wait_until(lambda: site.output(user, look, image=plain) == "models--a\nmodels--b\n")
    assert site.output(other, look, image=plain) == ""
    assert site.output(user, "echo $HF_HOME", image=baked) == "/models\n"
    both = f"{read}; cat ../models--org--baked/refs/main"
    assert site.output(user, both, image=baked, inputs=inputs, image_mode="docker") == "{}baked\n"
    site.clean()
    assert site.output(user, look, image=plain) == ""


@campaign
def test_guide(hub: Hub, tmp_path: Path) -> None:
    hub.push("openai-community/gpt2", MODEL)
    hub.push("meta-llama/Llama-3.2-1B", MODEL, token=KEY)
    (project := tmp_path / "project").mkdir()
    program = LOAD.replace("sys.argv[1:]", 'sys.argv[1:] or ["openai-community/gpt2"]')
    (project / "train.py").write_text(f"{program}open('result', 'w').write('trained')")
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/python").write_text(f'#!/bin/sh\nexec {sys.executable} "$@"\n')
    (tmp_path / "bin/python").chmod(0o755)
    with Page("docs/guides/hugging-face.md") as page:
        _, *blocks = page.take("bash")  # test_lora_example.py runs the first
    script = "\n".join(blocks).replace("hf_0123456789abcdef", KEY)
    node = NodeProcess(tmp_path / "node", ["--no-populate"])
    node.environment = environment(hub, node.folder) | {"PATH": f"{tmp_path}/bin:{os.environ['PATH']}"}
    with node:
        laptop = environment(hub, tmp_path / "laptop")
        subprocess.run(load("openai-community/gpt2"), env=os.environ | laptop, check=True, capture_output=True)
        script = script.replace("~/.cache", laptop["XDG_CACHE_HOME"])
        said = run(script, project, P2P_URL=node.url, PATH=forked_shell.search_path(), **laptop)
    assert said.count(f"{SIZE} bytes\n") >= 2
    assert sorted(path.name for path in project.iterdir()) == ["result", "train.py"], "no cache is downloaded"
    assert hub.sent["meta-llama/Llama-3.2-1B"] == SIZE
    assert hub.sent["openai-community/gpt2"] == SIZE, "only for the laptop"
