"""Credentials in variables, URLs and ``.env`` files reach their jobs, and no response, log, database or backup."""

from __future__ import annotations

import hashlib
import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.cluster.access.test_secrets import VALUE, Pair
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, wait_until

DOTENV = f"DEBUG=4096\r\nOPENAI_API_KEY='{VALUE}' # \xff {{array_index}}\n".encode("latin-1")


def digest(data: str | bytes) -> str:
    """What ``sha256sum`` prints for its input. Jobs print that in place of a value, which would be masked."""
    return hashlib.sha256(data.encode() if isinstance(data, str) else data).hexdigest() + "  -\n"


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    with ClusterProcesses(tmp_path_factory.mktemp("credentials"), 0, flags=["--no-populate"]) as cluster:
        yield Pair(cluster)


def assert_stored_nowhere(pair: Pair) -> None:
    """Only the directory of a job has its ``.env`` file."""
    paths = (path.resolve() for path in pair.files_with_value())
    assert [path for path in paths if path.name != ".env" or "work" not in path.parts[-3:]] == []


@pytest.fixture
def server() -> Iterator[str]:
    """Serves a file to requests that have the credential."""

    class Signed(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200 if VALUE in self.path else 403)
            self.send_header("Content-Length", "4")
            self.end_headers()
            self.wfile.write(b"data")

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Signed) as listening:
        threading.Thread(target=listening.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{listening.server_port}"
        listening.shutdown()


def test_variable_and_urls_reach_the_job_and_no_page(pair: Pair, server: str, tmp_path: Path) -> None:
    script = f"""cat a; printf %s "$WANDB_API_KEY $1" | sha256sum; echo loss 0.40961 $MAX_TOKEN; mkfifo {tmp_path}/go
        sh -c 'read x < {tmp_path}/go; :' $WANDB_API_KEY $1; echo "Error: key $WANDB_API_KEY rejected" >&2; exit 1"""
    job = pair.submit(
        "",
        command=["sh", "-c", script, "sh", "postgres://u:short-one@db/x"],
        secrets=[],
        env={"WANDB_API_KEY": VALUE, "MAX_TOKEN": "4096"},
        inputs={"a": f"{server}/a?X-Amz-Signature={VALUE}x&v=1"},
        max_attempts=1,
    )
    wait_until((tmp_path / "go").exists)
    wait_until(lambda: "go; : *** postgres://u:***@db/x" in pair.get(f"/jobs/{job}/processes"))
    (tmp_path / "go").write_text("\n")
    record = pair.leader.wait_for(job, "failed", "completed")
    assert "Error: key *** rejected" in record["error"]
    assert record["inputs"]["a"]["url"] == f"{server}/a?X-Amz-Signature=***&v=1"
    assert pair.get(f"/jobs/{job}/logs") == f"data{digest(f'{VALUE} postgres://u:short-one@db/x')}loss 0.40961 4096\n"
    for path in ("/jobs", f"/jobs/{job}", f"/jobs/{job}/spec", "/work_queue/failures", "/work_queue/reasons"):
        assert not any(text in pair.get(path) for text in ("short-one", "sealed"))
    assert pair.p2pctl("cluster", "backup", pair.folder / "backup").code == 0
    assert_stored_nowhere(pair)


def test_dotenv_reaches_the_job_and_its_setup_but_no_other_member(pair: Pair, tmp_path: Path) -> None:
    (project := tmp_path / "project").mkdir()
    (project / ".env").write_bytes(DOTENV)
    (project / "link").symlink_to(".env")
    script = "cat built; sha256sum < .env; grep -ao 'OPENAI.* #' link; echo CHANGED=1 >> .env; ln -s .env new; : > made"
    said = pair.p2pctl("run", "--setup", "sha256sum < .env > built", "--", "sh", "-c", script, cwd=project)
    assert (said.code, said.out) == (0, f"{digest(DOTENV) * 2}OPENAI_API_KEY='***' #\n"), said.err
    assert (project / ".env").read_bytes() == DOTENV and (project / "made").exists()
    job = pair.leader.request("GET", "/jobs?limit=1")[1]["jobs"][0]
    assert job["env_files"] == {".env": "***"}
    assert pair.p2pctl("rerun", "--wait", job["id"], cwd=project).out.startswith(digest(DOTENV) * 2)

    token = pair.p2pctl("cluster", "users", "add", "bob", "--role", "member").out.strip()
    said = p2pctl("fetch", job["id"], tmp_path / "copy", "--code", via=pair.leader, P2P_TOKEN=token)
    assert said.code == 0 and ".env is private" in said.err and not (tmp_path / "copy/.env").exists()
    p2pctl("rerun", job["id"], via=pair.leader, P2P_TOKEN=token).refused(1, "read the file .env", "--working-dir DIR")
    assert pair.p2pctl("cluster", "backup", pair.folder / "later").code == 0
    assert_stored_nowhere(pair)


@pytest.mark.parametrize("output", ["conf", "."])
def test_dotenv_in_an_output_is_in_no_snapshot_and_survives_a_restore(pair: Pair, tmp_path: Path, output: str) -> None:
    (tmp_path / "conf").mkdir()
    (tmp_path / "conf/.env").write_bytes(DOTENV)
    script = "test -e conf/saved || { echo 1 > conf/saved; exit 1; }; sha256sum < conf/.env"
    job = {"command": ["sh", "-c", script], "working_dir": ".", "outputs": [output], "retry_backoff_seconds": 0}
    (tmp_path / "job.yaml").write_text(json.dumps(job))
    said = pair.p2pctl("submit", "--wait", "--file", "job.yaml", cwd=tmp_path)
    assert (said.code, said.out) == (0, digest(DOTENV)), said.err
    assert_stored_nowhere(pair)


def test_grid_and_definition_pass_their_credentials_on(pair: Pair, tmp_path: Path) -> None:
    printing = ["sh", "-c", 'printf %s "$1$HF_TOKEN" | sha256sum', "sh"]
    url = f"https://u:{VALUE}&it's@host/a"
    array = pair.submit("", command=[*printing, "{url}"], secrets=[], grid={"url": [url]})
    assert pair.leader.wait_for(f"{array}.1", "completed")["name"] == "url=https://u:***@host/a"
    assert pair.get(f"/jobs/{array}.1/logs") == digest(url)

    (tmp_path / ".env").write_bytes(DOTENV)
    text = f"""kinds:
  hello:
    command: [sh, -c, 'printf %s "$0$HF_TOKEN" | sha256sum; sha256sum < .env', "https://u:{VALUE}@host"]
    working_dir: .
    env: {{HF_TOKEN: {VALUE}}}
"""
    (tmp_path / "jobs.yaml").write_text(text)
    for _ in range(2):
        assert pair.p2pctl("jobs", "apply", tmp_path / "jobs.yaml", "--json").json["version"] == 1
    assert pair.leader.request("GET", "/definition")[1] == text
    said = pair.p2pctl("submit", "--wait", "--kind", "hello")
    assert said.out == digest(f"https://u:{VALUE}@host{VALUE}") + digest(DOTENV), said.err
    assert_stored_nowhere(pair)


def test_cached_step_and_retry_survive_a_rotation_but_not_an_edit(pair: Pair) -> None:
    def submit(value: str, key: str) -> dict[str, object]:
        body = {"command": ["sh", "-c", "printf %s $HF_TOKEN | sha256sum"], "env": {"HF_TOKEN": value}, "cache": True}
        return dict(pair.leader.request("POST", "/jobs", body, headers={"Idempotency-Key": key})[1])

    first = submit(VALUE, "first")["id"]
    assert submit(VALUE, "first")["id"] == first
    pair.leader.wait_for(str(first), "completed")
    failing = pair.submit("printf %s $HF_TOKEN | sha256sum; false", secrets=[], env={"HF_TOKEN": VALUE}, max_attempts=1)
    pair.leader.wait_for(failing, "failed")
    said = pair.p2pctl("cluster", "token", "rotate")
    assert said.code == 0, said.err
    pair.leader.token = pair.worker.token = pair.token_file.read_text().strip()
    assert submit(VALUE, "equal")["id"] == first
    assert submit(VALUE + "2", "edited")["id"] != first
    assert pair.p2pctl("retry", failing).code == 0
    wait_until(lambda: (record := pair.leader.job(failing))["attempt"] == 2 and record["state"] == "failed")
    assert pair.get(f"/jobs/{failing}/logs") == digest(VALUE)


def test_files_that_describe_a_job_with_a_credential_are_not_uploaded(pair: Pair, tmp_path: Path) -> None:
    job = f"command: [sh, -c, 'ls; printf %s $API_KEY | sha256sum']\nworking-dir: .\nenv: {{API_KEY: {VALUE}}}\n"
    cases = [
        ("job.yaml", job, ["submit", "--wait", "--file", "job.yaml"]),
        ("p2p.yaml", job, ["run"]),
        (
            "runs.csv",
            f"u\nhttps://h/?sig={VALUE}",
            ["submit", "--working-dir", ".", "--grid-file", "runs.csv", "--", "echo", "{u}"],
        ),
    ]
    for name, content, words in cases:
        (project := tmp_path / name.replace(".", "-")).mkdir()
        (project / name).write_text(content)
        (project / "kept").touch()
        said = pair.p2pctl(*words, cwd=project)
        assert said.code == 0 and f"credentials not sent: '{name}'" in said.err, said.err
        assert name == "runs.csv" or said.out == f"kept\n{digest(VALUE)}"
        assert (project / name).read_text() == content
    assert_stored_nowhere(pair)


def test_named_folder_has_only_the_credentials_that_are_included(pair: Pair, tmp_path: Path) -> None:
    (folder := tmp_path / "data").mkdir()
    (folder / "conf").mkdir()
    for name in ("conf/.env", ".netrc", "b.env", "rows.csv"):
        (folder / name).write_text("A=1")
    (folder / ".p2pignore").write_text("!/b.env\nrows.csv\n")
    said = pair.p2pctl("files", "put", folder, "data")
    assert said.code == 0 and "credentials not sent: '.netrc', 'conf/.env'" in said.err, said.err
    assert pair.p2pctl("files", "get", "data", tmp_path / "copy").code == 0
    assert {path.name for path in (tmp_path / "copy").rglob("*")} == {".p2pignore", "b.env", "conf", "rows.csv"}
