"""With default settings, nothing reaches the network, another account, a viewer or a rented machine unless its owner
chose that. Each test runs for each way of starting a cluster. Lower layers test the variations."""

from __future__ import annotations

import json
import shutil
import subprocess
import tempfile
from pathlib import Path

import psutil
import pytest

from tests.cluster.defaults import starts
from tests.support.accounts import NOBODY, needs_root
from tests.support.nodes import NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.platforms.programs import needs
from tests.support.ports import free_port
from tests.support.secured import log_of
from tests.support.servers.recorder import recording
from tests.support.sources.documents import Page
from tests.support.untrusted_nodes import node_with, rented

pytestmark = needs_root
OTHER = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
KEY, PASSWORD, SIGNATURE, SECRET = (f"made-up-long-{what}" for what in ("key", "password", "signature", "secret"))
PROMPTS = ["a cat; echo SECOND", "it's a cat", "$(echo EXPANDED)"]
INVITE = {"node": "guest", "root": "5f" * 32, "size": 1, "install": {}, "files": {}, "trusted": False}


@pytest.fixture(scope="module")
def chat():
    with recording() as server:
        yield server


@pytest.fixture(scope="module", params=starts.ALL)
def cluster(request, chat):
    for program in ("setpriv", "gcc", "curl"):
        needs(program)
    folder = Path(tempfile.mkdtemp(prefix="p2p-defaults-"))  # other accounts cannot enter pytest's own
    folder.chmod(0o755)
    try:
        with starts.ALL[request.param](folder, {"alerts": {"webhooks": [f"http://{chat.address}"]}}) as started:
            yield started
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def other(*command):
    """The output of a command of another account."""
    done = subprocess.run([*OTHER, *map(str, command)], capture_output=True, text=True, timeout=HUNG, cwd="/")
    return done.stdout + done.stderr


def status_for_other(cluster, path, *options):
    return other("curl", "-so", "/dev/null", "-w", "%{http_code}", *options, cluster.node.url + path)


def files_with(text, *folders):
    """Job folders are left out: a job must have its own credentials."""
    paths = (path for folder in folders for path in folder.rglob("*") if "jobs" not in path.parts[len(folder.parts) :])
    return [path for path in paths if path.is_file() and text.encode() in _content(path)]


def _content(path):
    try:
        return path.read_bytes()
    except FileNotFoundError:  # a draft that the node has renamed
        return b""


def stored_by(cluster):
    folders = [home / name for home in cluster.homes for name in ("data", "logs")]
    assert all(folder.is_dir() for folder in folders)
    return folders


def test_network_carries_no_token_secret_code_or_model(cluster, tmp_path):
    assert '"node_id"' in subprocess.check_output(["curl", "-fsS", f"localhost:{cluster.port}/status"], text=True)
    if cluster.token is None:
        listeners = [c.laddr for c in psutil.net_connections("tcp") if c.status == psutil.CONN_LISTEN]
        assert {address.ip for address in listeners if address.port == cluster.port} == {"127.0.0.1"}
        return
    cluster("jobs", "secrets", "set", "HF_TOKEN", stdin=SECRET)
    (tmp_path / "train.sh").write_text("mkdir out; printf %s%s MODEL weights > out/model  # UPLOADEDcode")
    for node in ("h1", "h2"):
        options = f"--node {node} --secret HF_TOKEN --env A=ENVvalue --working-dir . --output out".split()
        cluster("submit", "--wait", *options, "--", "sh", "train.sh", cwd=tmp_path)
    streams = [bytes(stream) for relay in cluster.relays for stream in relay.streams if stream]
    assert len(streams) > 10 and {stream[0] for stream in streams} == {22}, "each begins with a TLS handshake"
    for text in (cluster.token, SECRET, "MODELweights", "UPLOADEDcode", "ENVvalue"):
        assert not any(text.encode() in stream for stream in streams), text


def test_stranger_at_a_peers_address_gets_no_credential(cluster, tmp_path):
    (token := tmp_path / "token").touch(mode=0o600)
    token.write_text(cluster.token or "")
    with recording() as stranger:
        flags = ["--no-populate", "--no-worker", "--peers", stranger.address]
        node = NodeProcess(tmp_path, flags + ["--auth-token-file", str(token)] * bool(cluster.token))
        try:
            node.start(wait=False)
            wait_until(lambda: len(stranger.received) > 1)
        finally:
            node.destroy()
    assert not stranger.saw("Authorization") and not stranger.saw(cluster.token or "Bearer")


def test_another_account_reads_no_job_and_no_log(cluster):
    job = cluster("submit", "--no-cwd", "--env", "OPENAI=short", "--", "echo", "private").id
    cluster("wait", job)
    for path in ("/jobs", f"/jobs/{job}", f"/jobs/{job}/logs", "/whoami", "/status"):
        assert status_for_other(cluster, path) == "401", path
    assert cluster.node.request("GET", f"/jobs/{job}/logs") == (200, "private\n")


def test_jobs_credential_is_masked_and_useless_to_another_account(cluster, tmp_path):
    script = f'echo "$P2P_URL $P2P_TOKEN" > {tmp_path}/given; env; echo done; sleep infinity'
    job = cluster("submit", "--no-cwd", *["--node", "h1"] * bool(cluster.token), "--", "sh", "-c", script).id
    log = wait_until(lambda: (text := log_of(cluster.node, job)).endswith("done\n") and text)
    assert ("P2P_TOKEN=***\n" in log) == ("P2P_TOKEN=" in log) == bool(cluster.token)
    credential = (tmp_path / "given").read_text().partition(" ")[2].strip()
    headers = ["-H", f"Authorization: Bearer {credential}", "-H", "Content-Type: application/json"]
    assert status_for_other(cluster, "/jobs", *headers, "-d", '{"command": ["id"]}') == "401"
    cluster("cancel", job)


def test_members_job_waits_for_a_host_that_can_hold_it(cluster):
    if cluster.token is None:
        assert "token" in cluster.tried("cluster", "users", "add", "bob").err, "there are no members"
        return
    member = cluster.user("bob", "member")
    cluster("submit", "--wait", "--no-cwd", "--node", "h2", "--", "true")
    job = cluster("submit", "--no-cwd", "--node", "h2", "--", "true", token=member).id
    why = cluster("why", job, token=member).out
    assert "fleet up --apparmor" in why and "cluster confinement allow h2" in why
    assert cluster.node.job(job)["attempt"] == 0
    cluster("cancel", job)


def test_rented_machine_gets_a_secret_only_after_its_release(cluster, tmp_path):
    if cluster.token is None:
        assert "token" in cluster.node.request("POST", "/invites", INVITE)[1]["detail"], "no other machine can join"
        return
    cluster("jobs", "secrets", "set", "HF_TOKEN", stdin=SECRET)
    name, credential = rented(cluster.node, tmp_path / "machines")
    (tmp_path / "resources.yaml").write_text("labels: {site: far}")
    flags = ["--resources", str(tmp_path / "resources.yaml")]
    with node_with(credential, cluster.node, tmp_path / "node", name, flags=flags, pool="far"):
        there = ["--no-cwd", "--label", "site=far"]
        said = cluster("submit", *there, "--secret", "HF_TOKEN", "--", "sh", "-c", "echo ${#HF_TOKEN}")
        assert "p2pctl jobs secrets release --pool far" in said.err
        cluster("submit", "--wait", *there, "--", "true")
        assert cluster.node.job(said.id)["attempt"] == 0
        cluster("jobs", "secrets", "release", "--pool", "far")
        assert cluster.node.wait_for(said.id, "completed", "failed")["worker"] == name
    cluster("nodes", "pools", "remove", "far", "--force")


def test_keys_in_variables_and_urls_reach_no_viewer_chat_log_or_backup(cluster, chat, tmp_path, request):
    viewer, env = cluster.user("vic", "viewer"), ["--no-cwd", "--env", f"WANDB_API_KEY={KEY}"]
    notify = [] if request.node.callspec.id == "run" else ["--notify", "fail"]
    complaint = 'echo "Error: key $WANDB_API_KEY rejected" >&2; exit 1'
    failed = cluster("submit", *env, *notify, "--max-attempts", "1", "--", "sh", "-c", complaint).id
    assert "key *** rejected" in cluster.node.wait_for(failed, "failed")["error"]
    wait_until(lambda: not notify or any(b"POST" in request for request in chat.received))
    script = f"sh -c 'echo up; sleep infinity; :' $WANDB_API_KEY postgres://u:{PASSWORD}@db/x; true"
    with recording() as server:
        signed = f"a=http://{server.address}/a?X-Amz-Signature={SIGNATURE}"
        running = cluster("submit", *env, "--input", signed, "--", "sh", "-c", script).id
        wait_until(lambda: log_of(cluster.node, running) == "up\n")
        assert server.saw(SIGNATURE)
    cluster.node.wait_for(running, "running")  # its log can appear before the queue has recorded its start

    paths = ["/jobs", "/work_queue/failures", "/work_queue/reasons", f"/jobs/{running}/processes"]
    paths += [f"/jobs/{job}{page}" for job in (failed, running) for page in ("", "/spec", "/logs?stream=stderr")]
    headers = {"Authorization": f"Bearer {viewer}"} if viewer else {}
    pages = [cluster.node.request("GET", path, headers=headers) for path in paths]
    assert {status for status, _ in pages} == {200} and "postgres://u:***@db/x" in json.dumps(pages[3])
    cluster("cluster", "backup", tmp_path / "backup")
    for value in (KEY, PASSWORD, SIGNATURE):
        assert value not in json.dumps(pages) and not chat.saw(value)
    for value in (PASSWORD, SIGNATURE, f"key {KEY}", f'"WANDB_API_KEY":"{KEY}'):
        assert files_with(value, tmp_path / "backup", *stored_by(cluster)) == []
    cluster("cancel", running)


def test_dotenv_reaches_its_job_but_no_member_and_no_backup(cluster, tmp_path):
    (project := tmp_path / "project").mkdir()
    (project / ".env").write_text(content := "OPENAI_API_KEY=made-up-key-of-a-file\n")
    (project / ".npmrc").write_text("//registry.example.org/:_authToken=made-up-key-of-a-file\n")
    job = cluster("submit", "--working-dir", ".", "--", "sh", "-c", "wc -c < .env; ls -A", cwd=project).id
    cluster("wait", job)
    assert log_of(cluster.node, job).split() == [str(len(content)), ".env"]
    cluster("fetch", job, tmp_path / "copy", "--code", token=cluster.user("meg", "member"))
    cluster("cluster", "backup", tmp_path / "backup")
    assert files_with("made-up-key-of-a-file", tmp_path / "copy", tmp_path / "backup", *stored_by(cluster)) == []


def test_another_account_reads_none_of_the_nodes_files(cluster):
    assert cluster("submit", "--wait", "--no-cwd", "--", "sh", "-c", "umask").out == "0022\n"
    files = [path for folder in stored_by(cluster) for path in folder.rglob("*") if path.is_file()]
    assert {"state.db", "raft.db", "coordination.log"} <= {path.name for path in files}
    assert other("sh", "-c", 'for file; do test -r "$file" && echo "$file"; done', "sh", *files) == ""


def test_password_cannot_found_a_cluster(tmp_path):
    (token := tmp_path / "token").touch(mode=0o600)
    token.write_text("passwordpassword\n")
    node = NodeProcess(tmp_path, ["--no-populate", "--host", "127.0.0.1", "--auth-token-file", str(token)])
    for _ in range(2):  # the first start leaves a data directory
        node.start(wait=False)
        assert node.process.wait(HUNG) == 1
    command = node.log_text.rpartition("copy it to every node: ")[2].strip()
    assert command in Page("README.md").text


def test_forwarded_port_serves_no_other_account(cluster, tmp_path):
    (tmp_path / "notes.txt").write_text("private notes")
    serve = ["python3", "-m", "http.server", port := free_port(), "--bind", "127.0.0.1"]
    job = cluster(
        "submit", "--service", "--name", "web", "--port", port, "--working-dir", ".", "--", *serve, cwd=tmp_path
    ).id
    both = f"curl -s {{url}}/notes.txt > own; {' '.join(OTHER)} curl -s {{url}}/notes.txt > other; true"
    said = cluster("jobs", "port-forward", job, f"{free_port()}:{port}", "--", "sh", "-c", both, cwd=tmp_path)
    assert [(tmp_path / name).read_text() for name in ("own", "other")] == ["private notes", ""], said.err
    cluster("cancel", job)


def test_param_stays_text_or_is_rejected(cluster, tmp_path):
    (tmp_path / "runs.csv").write_text("n,prompt\n" + "".join(f"{n},{text}\n" for n, text in enumerate(PROMPTS)))
    job_file = "command: echo %s > prompt.txt && cat prompt.txt\ngrid-file: runs.csv\nworking-dir: .\n"
    (tmp_path / "job.yaml").write_text(job_file % "{prompt}")
    cluster.tried("submit", "--file", "job.yaml", cwd=tmp_path).refused(1, "prompt", "several words")
    (tmp_path / "job.yaml").write_text(job_file % '"{prompt}"')
    for words in (["--file", "job.yaml"], ["--grid-file", "runs.csv", "--", "sh", "-c", 'echo "{prompt}"']):
        grid = cluster("submit", *words, cwd=tmp_path).id
        cluster("wait", grid)
        assert [log_of(cluster.node, f"{grid}.{n}") for n in (1, 2, 3)] == [f"{text}\n" for text in PROMPTS]
