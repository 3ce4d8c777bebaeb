"""Credentials in a working directory, and in the project's own checkout."""

import base64
import subprocess
from pathlib import Path

import pytest

from p2p.transfer.sending import credentials
from p2p.transfer.sending.working_dir import WorkingDir

ROOT = Path(__file__).parents[5]
TOKEN = "0f3a9c1e5b7d2468" * 2


def pem(kind):
    return f"-----BEGIN {kind}-----\nAAAA\n-----END {kind}-----\n".encode()


def prepared(top, files):
    for path, content in files.items():
        (top / path).parent.mkdir(parents=True, exist_ok=True)
        (top / path).write_bytes(content)
    directory = WorkingDir(top)
    directory.withhold_credentials(TOKEN)
    return directory


@pytest.mark.parametrize(
    ("path", "content"),
    [
        (".npmrc", b"//registry.npmjs.org/:_authToken=made-up"),
        (".s3cfg", b"secret_key = made-up"),
        ("kaggle.json", b'{"key": "made-up"}'),
        (".huggingface/token", b"made-up"),
        (".ssh/id_ed25519", pem("OPENSSH PRIVATE KEY")),
        ("deploy", pem("RSA PRIVATE KEY").replace(b"\n", b"\r\n")),
        ("config/tls/ca.key", b"\xef\xbb\xbf" + pem("PRIVATE KEY")),
        ("node.pem", pem("CERTIFICATE") + pem("EC PRIVATE KEY")),
        ("service-account.json", b'{"private_key": "-----BEGIN PRIVATE KEY-----\\nAAAA"}'),
        (".netrc", b"machine example.org login me password x"),
        ("config/token", b"of another cluster"),
        ("mine", f"# the lab\n{TOKEN}\n".encode()),
        ("Token.txt", TOKEN.encode("utf-16")),
        ("ann.token", b"p2p_" + b"a" * 43 + b"\n"),
        ("keys/ann@example.org", pem("OPENSSH PRIVATE KEY")),
        ("notes/login.txt", b"p2pctl login gpu-01 --token p2p_" + b"a" * 64),
        ("login.sh", f"export P2P_TOKEN={TOKEN}".encode()),
        (".env", f"P2P_TOKEN={TOKEN}".encode()),
    ],
)
def test_credential_is_withheld_and_named(tmp_path, path, content):
    directory = prepared(tmp_path, {path: content, "train.py": b"pass"})
    assert path.encode() not in directory.paths
    assert directory.chosen.files == 1
    (notice,) = directory.notices()
    assert notice.startswith("credentials not sent:") and f"add !/{path} to .p2pignore" in notice
    assert directory.job_fields("root")["not_sent"] == {"credential": [path]}


def test_similar_files_are_sent(tmp_path):
    files = {
        "ca.pem": pem("CERTIFICATE"),
        ".ssh/id_ed25519.pub": b"ssh-ed25519 AAAA",
        "tokens.txt": b"the\nof\n",
        "test_keys.py": b'KEY = """\n' + pem("PRIVATE KEY") + b'"""',
        ".env.example": b"KEY=",
        ".npmrc": b"legacy-peer-deps=true\n//registry.npmjs.org/:_authToken=${NPM_TOKEN}",
    }
    directory = prepared(tmp_path, files)
    assert set(directory.paths) == {path.encode() for path in files}
    assert directory.notices() == []


def test_only_a_line_for_the_file_includes_it(tmp_path):
    keys = dict.fromkeys(("certs/test.key", "certs/real.key", "only/real.key"), pem("PRIVATE KEY"))
    directory = prepared(tmp_path, {**keys, ".p2pignore": b"!certs/\n!/certs/test.key\n"})
    assert set(directory.paths) == {b".p2pignore", b"certs/test.key", b"only"}


def test_large_directory_is_searched_only_at_the_top_and_by_name(tmp_path, monkeypatch):
    monkeypatch.setattr(credentials, "MAX_SEARCHED", 2)
    directory = prepared(tmp_path, dict.fromkeys(("a.org", "data/a.org", "data/a.key"), pem("PRIVATE KEY")))
    assert directory.paths == [b"data/a.org"]


@pytest.mark.parametrize("name", [".env", ".envrc", ".env.local", "prod.env"])
def test_dotenv_goes_with_the_job_instead_of_the_upload(tmp_path, name):
    content = b'KEY="\n' + pem("PRIVATE KEY") + b'"\xff'
    directory = prepared(tmp_path, {f"conf/{name}": content, ".p2pignore": f"!/conf/{name}".encode()})
    assert (sorted(directory.paths), directory.notices()) == ([b".p2pignore", b"conf"], [])
    assert directory.job_fields("root")["env_files"] == {f"conf/{name}": base64.b64encode(content).decode()}


def test_dotenv_files_beyond_the_limit_are_left_out_with_a_notice(tmp_path):
    directory = prepared(tmp_path, {f"{n}.env": b"#" * credentials.MAX_BYTES for n in range(5)})
    assert (directory.paths, len(directory.env_files)) == ([], 4)
    assert "credentials not sent: '4.env'" in directory.notices()[0]


def test_checkout_ignores_the_credential_files_of_the_docs(tmp_path):
    paths = [
        "config/token", "config/webhooks", "config/tls/ca.key", "config/node.pem", "config/monitoring/cluster.token",
        "tls/ca.key", "tls/gpu-01.key",
    ]  # fmt: skip
    (tmp_path / ".gitignore").write_bytes((ROOT / ".gitignore").read_bytes())
    subprocess.run(["git", "init", "-q"], cwd=tmp_path, check=True)
    ignored = subprocess.run(["git", "check-ignore", *paths], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert ignored.stdout.split() == paths


WITH_KEY = b"env: {WANDB_API_KEY: made-up-key}\n"


@pytest.mark.parametrize(
    ("path", "content"),
    [
        ("p2p.yaml", WITH_KEY),
        ("p2p.yaml", b"command: train --db postgres://ann:made-up-password@db/runs"),
        ("vision/p2p.yaml", b"env: [DB_PASS=hunter2]"),
        ("p2p.yaml", WITH_KEY + b"command: [not closed"),
        ("p2p.yaml", WITH_KEY + b"#" * credentials.MAX_BYTES),
    ],
    ids=["variable", "url", "nested", "invalid", "large"],
)
def test_project_file_with_a_credential_is_withheld_and_named(tmp_path, path, content):
    directory = prepared(tmp_path, {path: content})
    assert path.encode() not in directory.paths
    assert directory.notices() == [f"credentials not sent: {path!r} (to send one, add !/{path} to .p2pignore)"]
    assert directory.job_fields("root")["not_sent"] == {"credential": [path]}


def test_file_to_which_the_project_file_links_is_withheld(tmp_path):
    (tmp_path / "p2p.yaml").symlink_to("jobs/gpu.yaml")
    assert b"jobs/gpu.yaml" not in prepared(tmp_path, {"jobs/gpu.yaml": WITH_KEY}).paths


@pytest.mark.parametrize(
    "files",
    [
        {"p2p.yaml": b"secret: WANDB_API_KEY\nenv: {MODE: fast, HF_TOKEN: '{token}'}"},
        {"p2p.yaml": b"env: {STOP_TOKEN: <|endoftext|>, FORWARD_PASS: fused}"},
        {"p2p.yaml": b"secret: WANDB_API_KEY\nenv: [not closed"},
        {"p2p.yaml": WITH_KEY, ".p2pignore": b"!/p2p.yaml"},
    ],
    ids=["secret", "settings", "invalid", "included"],
)
def test_program_can_read_a_project_file_that_has_no_credential_or_is_included(tmp_path, files):
    directory = prepared(tmp_path, files)
    assert b"p2p.yaml" in directory.paths and not directory.notices()
