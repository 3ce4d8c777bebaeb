"""The sources of settings, their precedence, and the errors for invalid ones."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from config.access import SettingsError, read_token
from config.settings import QueueSettings, Section, Settings, build, is_loopback, load

SECRET = "s3cret-s3cret-s3cret"


@pytest.fixture(autouse=True)
def elsewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Runs each test in a directory without a config/cluster.yaml."""
    monkeypatch.chdir(tmp_path)


def token_file(folder: Path, text: str = SECRET, *, name: str = "token", mode: int = 0o600) -> str:
    path = folder / name
    path.write_text(text)
    path.chmod(mode)
    return str(path)


def config(folder: Path, **values: Any) -> str:
    path = folder / "cluster.yaml"
    path.write_text(yaml.safe_dump(values))
    return str(path)


def test_no_flags_is_one_node_on_loopback() -> None:
    settings = load(["--node-id", "n1"], {})
    assert (settings.host, settings.port, settings.worker, settings.auth_token) == ("127.0.0.1", 8770, True, None)
    assert (settings.data_dir, settings.log_dir) == (Path.cwd() / "data/n1", Path.cwd() / "logs")
    assert (settings.queue.lease_seconds, settings.queue.heartbeat_seconds) == (30, 5)
    assert settings.jobs_file is not None and settings.jobs_file.name == "jobs.yaml"


def test_hostname_is_sanitized_into_a_node_id(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("socket.gethostname", lambda: "box_1.example.com/" + "x" * 99)
    assert load([], {}).node_id == ("box_1.example.com-" + "x" * 99)[:63]


def test_flags_win_over_environment_and_environment_over_file(tmp_path: Path) -> None:
    file = config(tmp_path, node_id="from-file", port=1111, log_dir="from-file")
    assert load(["--config", file], {}).node_id == "from-file"
    assert load(["--config", file], {"P2P_NODE_ID": "from-env"}).node_id == "from-env"
    settings = load(["--config", file, "--node-id", "from-flag", "--port", "2222"], {"P2P_NODE_ID": "from-env"})
    assert (settings.node_id, settings.port, settings.log_dir) == ("from-flag", 2222, Path.cwd() / "from-file")


def test_cluster_yaml_of_the_working_folder_is_the_default(tmp_path: Path) -> None:
    (tmp_path / "config").mkdir()
    (tmp_path / "config/cluster.yaml").write_text("port: 1234\n")
    assert load([], {}).port == 1234


def test_absent_boolean_flag_does_not_override_the_file(tmp_path: Path) -> None:
    file = config(tmp_path, worker=False, populator={"interval_seconds": 3})
    assert load(["--config", file], {}).worker is False
    assert load(["--no-worker"], {}).worker is False
    populator = load(["--config", file, "--no-populate"], {}).populator
    assert (populator.enabled, populator.interval_seconds) == (False, 3)


@pytest.mark.parametrize(
    ("values", "words"),
    [
        ({"prot": 1}, "cluster.yaml:2: unknown key `prot`; did you mean `port`?"),
        ({"queue": {"lease_second": 1}}, "3: queue: unknown key `lease_second`; did you mean `lease_seconds`?"),
        ({"lease_seconds": 60}, "cluster.yaml:1: unknown key `lease_seconds`; it belongs under `queue`"),
        ({"zzzzzz": 1}, "unknown key `zzzzzz`"),
        ({"port": 70_000}, "cluster.yaml:2: port: must be less than or equal to 65535"),
        ({"queue": {"lease_seconds": 0}}, "cluster.yaml:3: queue.lease_seconds: must be greater than 1"),
        ({"queue": {"lease_seconds": "soon"}}, "queue.lease_seconds: must be a time such as 90, 5m"),
        ({"peers": None}, "cluster.yaml:2: peers: is empty; to found a new cluster, write []"),
        ({"port": None}, "cluster.yaml:2: port: has no value; leave the line out for the default"),
        ({"work": {"max_jobs": ["a"]}}, "work.max_jobs: must be a whole number, not a list"),
        ({"work": {"memory_policy": "of"}}, "work.memory_policy: must be 'off', 'warn' or 'kill'"),
        ({"advertise": "none"}, "cluster.yaml:1: advertise: an outbound-only node needs --peers"),
        ({"auth_token_file": "none"}, "cluster.yaml:1: auth token file none: No such file"),
        ({"node_id": "a b"}, "node_id: use letters"),
        ({"node_id": "n1\n"}, "node_id: use letters"),
        ({"node_id": "x" * 64}, "node_id: use letters"),
        ({"journal": "etcd:"}, "journal"),
        ({"auth_token": SECRET}, "auth_token does not belong in this file; use auth_token_file"),
    ],
)
def test_wrong_setting_in_the_file_is_named(tmp_path: Path, values: dict[str, Any], words: str) -> None:
    with pytest.raises(SettingsError) as error:
        load(["--config", config(tmp_path, **{"node_id": "n1", **values})], {})
    assert words in str(error.value)
    assert SECRET not in str(error.value)


@pytest.mark.parametrize(
    ("content", "words"),
    [
        (b"port: [", "cluster.yaml"),
        (b"- a\n", "must be a mapping"),
        (b"\xff\xfe\x00", "cluster.yaml"),
        (b"populator: 5\n", r"cluster.yaml:1: populator: must be a mapping"),
        (b"port: 1\nnode_id: J\xfcrgen\n", r"cluster.yaml:2: is not UTF-8 \(byte 0xfc\)"),
        (b"work: {max_jobs: 4}\nwork: {log_cap_mb: 32}\n", "cluster.yaml:2: work is there twice, first in line 1"),
    ],
)
def test_malformed_file_raises_settings_error(tmp_path: Path, content: bytes, words: str) -> None:
    (tmp_path / "cluster.yaml").write_bytes(content)
    with pytest.raises(SettingsError, match=words):
        load(["--config", str(tmp_path / "cluster.yaml"), "--no-populate"], {})


def test_config_that_is_named_must_exist(tmp_path: Path) -> None:
    with pytest.raises(SettingsError, match="--config: there is no file"):
        load(["--config", str(tmp_path / "none.yaml")], {})
    with pytest.raises(SettingsError, match="directory"):
        load(["--config", str(tmp_path)], {})


def test_empty_file_gives_the_defaults(tmp_path: Path) -> None:
    (tmp_path / "cluster.yaml").write_text("# nothing yet\n")
    assert load(["--config", str(tmp_path / "cluster.yaml")], {}).port == 8770


# -- syntax of hand-written files --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("work: {memory_policy: off}", lambda s: s.work.memory_policy == "off"),
        ("work:\n#  max_jobs: 4\n", lambda s: s.work.max_jobs == 256),
        ("alerts:\n  command:\n#  - page-me\n", lambda s: s.alerts.command == ()),
        ("tracing: {otlp_endpoint: off}", lambda s: s.tracing.otlp_endpoint is None),
        ("queue: {lease_seconds: 2m}", lambda s: s.queue.lease_seconds == 120),
        ("queue: {lease_seconds: '6'}", lambda s: s.queue.heartbeat_seconds == 1),
        ("queue: {keep_finished_hours: 2d}", lambda s: s.queue.keep_finished_hours == 48),
        ("queue: {min_free_disk_mb: 2G}", lambda s: s.queue.min_free_disk_mb == 2048),
        ("node_id: 010", lambda s: (s.node_id, s.data_dir) == ("010", Path.cwd() / "data/010")),
        ("placement: {group_weights: {NO: 2, 12:30: 3}}", lambda s: s.placement.group_weights == {"NO": 2, "12:30": 3}),
        ("alerts: {command: [a, 007, NO, 5, 1.50]}", lambda s: s.alerts.command == ("a", "007", "NO", "5", "1.50")),
        ("x-small: &small {max_jobs: 2}\nwork: {<<: *small, x-why: a laptop}", lambda s: s.work.max_jobs == 2),
    ],
)  # fmt: skip
def test_values_are_converted_to_the_field_type(tmp_path: Path, text: str, found: Callable[[Settings], bool]) -> None:
    (tmp_path / "cluster.yaml").write_text(text)
    assert found(load(["--config", str(tmp_path / "cluster.yaml")], {}))


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("worker: no", lambda s: s.worker is False),
        ("populator: {enabled: off}", lambda s: s.populator.enabled is False),
        ("port: 0x2242", lambda s: s.port == 8770),
        ("queue: {min_free_disk_mb: off}", lambda s: s.queue.min_free_disk_mb == 0),
        ("queue: {max_unfinished: 1_000}", lambda s: s.queue.max_unfinished == 1000),
        ("queue: {lease_seconds: 1:30:00}", lambda s: s.queue.lease_seconds == 5400),
        ("reaper: {stuck_job_threshold_seconds: 1.0e+3}", lambda s: s.reaper.stuck_job_threshold_seconds == 1000),
        ("jobs_file: ~", lambda s: s.jobs_file is not None),
    ],
)
def test_syntax_of_the_first_release_is_still_accepted(
    tmp_path: Path, text: str, found: Callable[[Settings], bool]
) -> None:
    (tmp_path / "cluster.yaml").write_text(text)
    assert found(load(["--config", str(tmp_path / "cluster.yaml")], {}))


def test_every_path_is_absolute_and_only_folders_follow_links(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to("target")
    paths = [name for name, field in Settings.model_fields.items() if field.annotation in (Path, Path | None)]
    settings = load(["--config", config(tmp_path, **dict.fromkeys(paths, "link"))], {})
    assert {name: getattr(settings, name) for name in paths} == {
        name: tmp_path / ("target" if name.endswith("_dir") else "link") for name in paths
    }


def test_paths_expand_home_and_variables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/me")
    monkeypatch.setenv("SCRATCH", "/scratch")
    text = "data_dir: ~/p2p\nlog_dir: $HOME/logs\njobs_file: ${HOME}/jobs.yaml\nresources: $SCRATCH/r.yaml\n"
    (tmp_path / "cluster.yaml").write_text(text)
    settings = load(["--config", str(tmp_path / "cluster.yaml")], {})
    assert [settings.data_dir, settings.log_dir, settings.jobs_file, settings.resources] == [
        Path("/home/me/p2p"), Path("/home/me/logs"), Path("/home/me/jobs.yaml"), Path("/scratch/r.yaml"),
    ]  # fmt: skip
    assert load(["--data-dir", "~/p2p"], {}).data_dir == Path("/home/me/p2p")


@pytest.mark.parametrize(
    ("path", "words"),
    [
        ("$NOT_SET/p2p", "data_dir: has the variable $NOT_SET, which is not set"),
        ("~nobody-of-this-name/p2p", "data_dir: begins with ~nobody-of-this-name, and there is no such user"),
        ('"a\\0b"', "data_dir: has a zero byte"),
    ],
)
def test_path_that_cannot_be_expanded_is_rejected(tmp_path: Path, path: str, words: str) -> None:
    (tmp_path / "cluster.yaml").write_text(f"data_dir: {path}")
    with pytest.raises(SettingsError) as error:
        load(["--config", str(tmp_path / "cluster.yaml")], {})
    assert f"cluster.yaml:1: {words}" in str(error.value)


def test_data_in_a_literal_tilde_directory_is_not_left_behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    (tmp_path / "~/p2p").mkdir(parents=True)
    with pytest.raises(SettingsError) as error:
        load(["--data-dir", "~/p2p"], {})
    old, new = tmp_path / "~/p2p", tmp_path / "home/p2p"
    assert str(error.value) == (f"data_dir: means {new}, but only {old} exists; run: mv '{old}' '{new}'")
    (tmp_path / "home/p2p").mkdir(parents=True)
    assert load(["--data-dir", "~/p2p"], {}).data_dir == tmp_path / "home/p2p"


# -- the token -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "content",
    [
        f"# cluster token\n\n{SECRET}\n".encode(),
        f"{SECRET}\r\n# made by hand\r\n".encode("utf-8-sig"),
        SECRET.encode("utf-16"),
    ],
    ids=["comment", "mark", "UTF-16"],
)
def test_token_file_may_have_comments_and_a_bom(tmp_path: Path, content: bytes) -> None:
    file = Path(token_file(tmp_path))
    file.write_bytes(content)
    assert read_token({}, file) == SECRET


def test_token_may_start_with_a_hash(tmp_path: Path) -> None:
    assert read_token({}, token_file(tmp_path, f"#{SECRET}\n")) == f"#{SECRET}"


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("a\n#\nb\n", "token:3: a token is one line, and line 1 is one already"),
        ("# a token\n", "is empty except for comments"),
    ],
)
def test_token_file_needs_exactly_one_token(tmp_path: Path, text: str, words: str) -> None:
    with pytest.raises(SettingsError, match=words):
        read_token({}, token_file(tmp_path, text))


def test_node_with_a_token_listens_on_all_addresses(tmp_path: Path) -> None:
    settings = load(["--auth-token-file", token_file(tmp_path, f" {SECRET}\n")], {})
    assert settings.host == "0.0.0.0"
    assert settings.auth_token is not None
    assert settings.auth_token.get_secret_value() == SECRET


def test_token_comes_from_the_flag_then_the_environment_then_the_file(tmp_path: Path) -> None:
    names = ("flag", "env-file", "in-file")
    flag, env_file, in_file = (token_file(tmp_path, f"{name}-{SECRET}", name=name) for name in names)
    file = config(tmp_path, auth_token_file=in_file)
    both = {"RINGRIFT_CLUSTER_AUTH_TOKEN_FILE": env_file, "RINGRIFT_CLUSTER_AUTH_TOKEN": f"env-{SECRET}"}
    direct = {"RINGRIFT_CLUSTER_AUTH_TOKEN": f"env-{SECRET}"}

    def token(arguments: list[str], env: dict[str, str]) -> str:
        secret = load([*arguments, "--config", file], env).auth_token
        assert secret is not None
        return secret.get_secret_value().removesuffix(f"-{SECRET}")

    assert token(["--auth-token-file", flag], both) == "flag"
    assert token([], both) == "env-file"
    assert token([], direct) == "env"
    assert token([], {}) == "in-file"


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o620, 0o644, 0o601])
def test_token_file_accessible_to_others_is_rejected(tmp_path: Path, mode: int) -> None:
    with pytest.raises(SettingsError, match=r"can be read by others; run: chmod 600") as error:
        read_token({}, token_file(tmp_path, mode=mode))
    assert SECRET not in str(error.value)


@pytest.mark.parametrize("mode", [0o600, 0o400])
def test_private_token_file_is_accepted(tmp_path: Path, mode: int) -> None:
    assert read_token({}, token_file(tmp_path, mode=mode)) == SECRET


def test_missing_or_empty_token_file_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(SettingsError, match="No such file"):
        read_token({"RINGRIFT_CLUSTER_AUTH_TOKEN_FILE": str(tmp_path / "none")}, None)
    with pytest.raises(SettingsError, match="is empty"):
        read_token({}, token_file(tmp_path, " \n"))


def test_no_token_is_none() -> None:
    assert read_token({}, None) is None
    assert read_token({"RINGRIFT_CLUSTER_AUTH_TOKEN": ""}, None) is None


def test_short_token_is_rejected_without_being_shown() -> None:
    with pytest.raises(SettingsError, match="at least 16 characters") as error:
        load([], {"RINGRIFT_CLUSTER_AUTH_TOKEN": "tooshort-secret"})
    assert "tooshort" not in str(error.value)


@pytest.mark.parametrize(
    "show", [repr, str, lambda s: s.model_dump_json(), lambda s: json.dumps(s.model_dump(), default=str)]
)
def test_token_never_appears_in_serialized_settings(show: Any) -> None:
    settings = load([], {"RINGRIFT_CLUSTER_AUTH_TOKEN": SECRET})
    assert settings.auth_token is not None
    assert SECRET not in show(settings)


@pytest.mark.parametrize("host", ["0.0.0.0", "::", "10.0.0.1", "box.example.com", "127.evil.example.com", ""])
def test_node_without_a_token_refuses_to_listen_beyond_loopback(host: str) -> None:
    assert not is_loopback(host)
    with pytest.raises(SettingsError, match="without a token a node listens on loopback only"):
        load(["--host", host], {})
    assert load(["--host", host], {"RINGRIFT_CLUSTER_AUTH_TOKEN": SECRET}).host == host


@pytest.mark.parametrize("host", ["127.0.0.1", "127.8.8.8", "::1", "localhost"])
def test_loopback_needs_no_token(host: str) -> None:
    assert is_loopback(host)
    assert load(["--host", host], {}).host == host


def test_settings_cannot_be_changed() -> None:
    settings = build({"node_id": "n1", "host": "127.0.0.1", "data_dir": "d"})
    with pytest.raises(ValueError, match="frozen"):
        settings.port = 1
    with pytest.raises(ValueError, match="frozen"):
        settings.queue.lease_seconds = 1
    assert isinstance(settings, Settings)


@pytest.mark.parametrize("given", [["cert"], ["key"], ["ca"], ["cert", "key"], ["cert", "ca"], ["key", "ca"]])
def test_tls_is_all_or_nothing(given: list[str]) -> None:
    missing = " and ".join(f"tls_{part}" for part in ("ca", "cert", "key") if part not in given)
    with pytest.raises(SettingsError, match=f"your own CA needs tls_cert, tls_key and tls_ca; missing: {missing}$"):
        load([word for part in given for word in (f"--tls-{part}", "/x")], {})
    assert load([], {}).scheme == "http"
    assert load(["--tls-cert", "/c", "--tls-key", "/k", "--tls-ca", "/a"], {}).scheme == "https"


# -- the cluster -----------------------------------------------------------------------------------------------------


def test_the_flags_of_a_cluster_are_settings() -> None:
    flags = ["--peers", " a:1, [::1]:2 ,", "--priority", "-5", "--voter", "--advertise", "gpu-07.example.org:8770"]
    settings = load(flags, {})
    assert (settings.peers, settings.priority, settings.voter) == (("a:1", "[::1]:2"), -5, True)
    assert (settings.advertise, settings.adopt) == ("gpu-07.example.org:8770", False)
    assert load(["--adopt"], {}).adopt is True


@pytest.mark.parametrize(("flags", "voter"), [([], None), (["--voter"], True), (["--no-voter"], False)])
def test_voter_flags_give_true_false_or_none(flags: list[str], voter: bool | None) -> None:
    assert load(flags, {}).voter is voter


def test_peers_of_the_file_may_be_a_list_or_a_text(tmp_path: Path) -> None:
    for told in (["a:1", "b:2"], "a:1,b:2"):
        assert load(["--config", config(tmp_path, peers=told)], {}).peers == ("a:1", "b:2")


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        (["--peers", "a"], "peers: must be HOST:PORT"),
        (["--peers", "a:1,b"], "peers: must be HOST:PORT"),
        (["--peers", "a:0"], "peers: must be HOST:PORT"),
        (["--peers", "a:65536"], "peers: must be HOST:PORT"),
        (["--peers", "http://a:1"], "peers: must be HOST:PORT"),
        (["--peers", "user@a:1"], "peers: must be HOST:PORT"),
        (["--peers", ",".join(f"h{n}:1" for n in range(65))], "peers: must have at most 64 addresses"),
        (["--peers", ""], "peers: is empty"),
        (["--peers", " , "], "peers: is empty"),
        (["--advertise", "none"], "an outbound-only node needs --peers"),
        (["--priority", "1001"], "priority: "),
    ],
)
def test_invalid_cluster_flags_are_rejected(flags: list[str], words: str) -> None:
    with pytest.raises(SettingsError) as error:
        load(flags, {})
    assert words in str(error.value)


@pytest.mark.parametrize("target", [2, 4, 6])
def test_even_voter_target_is_rejected_with_the_reason(target: int) -> None:
    with pytest.raises(SettingsError, match=f"must be odd: {target} voters survive no more failures than {target - 1}"):
        build({"node_id": "n", "host": "127.0.0.1", "data_dir": "d", "cluster": {"voter_target": target}})


def test_shorter_lease_shortens_the_heartbeat_interval() -> None:
    assert QueueSettings(lease_seconds=3).heartbeat_seconds == 0.5
    assert QueueSettings(lease_seconds=60).heartbeat_seconds == 5


def test_heartbeat_interval_longer_than_the_lease_is_rejected() -> None:
    with pytest.raises(SettingsError, match="heartbeat_seconds"):
        build({"node_id": "n", "host": "127.0.0.1", "data_dir": "d", "queue": {"heartbeat_seconds": 60}})


def test_the_example_file_names_every_setting_with_its_default() -> None:
    text = (Path(__file__).resolve().parents[3] / "config/cluster.example.yaml").read_text()
    required = {"node_id": "n", "host": "127.0.0.1", "data_dir": "d"}
    assert build({**required, **yaml.safe_load(text)}) == build(dict(required))
    for name, field in Settings.model_fields.items():
        assert f"{name}:" in text or name in ("auth_token", "journal"), name
        section = field.annotation
        for inner in getattr(section, "model_fields", {}):
            assert f"  {inner}:" in text, f"{name}.{inner}"


@pytest.mark.parametrize("advertise", ["foo", "foo:", ":8770", "foo:bar", "a b:1"])
def test_an_address_to_advertise_is_a_host_and_a_port(advertise: str) -> None:
    with pytest.raises(SettingsError, match="advertise: must be HOST:PORT"):
        load(["--advertise", advertise], {})


SECRET_URL = "https://hooks.slack.com/services/T000/B000/very-secret"


def test_webhook_file_is_read_and_must_be_private(tmp_path: Path) -> None:
    urls, config = tmp_path / "webhooks", tmp_path / "cluster.yaml"
    urls.write_text(f"# ours\n\n{SECRET_URL}\n  http://chat.example.org/x  \n")
    urls.chmod(0o600)
    config.write_text(
        yaml.safe_dump({"alerts": {"webhook_file": str(urls), "webhooks": ["http://first.example.org/"]}})
    )
    settings = load(["--config", str(config)], {})
    assert [url.get_secret_value() for url in settings.alerts.webhooks] == [
        "http://first.example.org/",
        SECRET_URL,
        "http://chat.example.org/x",
    ]
    assert "very-secret" not in repr(settings) + str(settings)
    urls.chmod(0o640)
    with pytest.raises(SettingsError, match=r"alerts\.webhook_file .* can be read by others; run: chmod 600"):
        load(["--config", str(config)], {})
    urls.chmod(0o600)
    urls.write_text("# ours\nhooks.slack.com/very-secret\n")
    with pytest.raises(SettingsError, match=r"alerts\.webhook_file .*webhooks:2: is not a URL") as error:
        load(["--config", str(config)], {})
    assert "very-secret" not in str(error.value)
    urls.unlink()
    with pytest.raises(SettingsError, match=r"cluster.yaml:2: alerts\.webhook_file .*: No such file"):
        load(["--config", str(config)], {})


@pytest.mark.parametrize(
    "url", ["hooks.slack.com/very-secret", "ftp://x/very-secret", "https:///very-secret", "https://[very-secret", 7, ""]
)
def test_invalid_webhook_is_rejected_without_being_shown(url: object) -> None:
    with pytest.raises(SettingsError, match=r"alerts\.webhooks") as error:
        build({"node_id": "n", "host": "127.0.0.1", "data_dir": "d", "alerts": {"webhooks": ["http://a/", url]}})
    assert "very-secret" not in str(error.value)


@pytest.mark.parametrize(
    ("alerts", "words"),
    [
        ({"webhooks": ["http://a/"] * 9}, "at most 8"),
        ({"command": [""]}, "must begin with a program"),
        ({"min_severity": "loud"}, "alerts.min_severity"),
        ({"repeat_seconds": 5}, "alerts.repeat_seconds"),
        ({"webhook": []}, "did you mean `webhooks`"),
        ({"webhook_file": []}, "alerts.webhook_file"),
    ],
)
def test_wrong_alert_settings_are_named(alerts: dict[str, object], words: str) -> None:
    with pytest.raises(SettingsError, match=words):
        build({"node_id": "n", "host": "127.0.0.1", "data_dir": "d", "alerts": alerts})


@pytest.mark.parametrize(
    ("file", "env", "endpoint"),
    [
        ({}, {}, None),
        ({"otlp_endpoint": "http://a:4318"}, {}, "http://a:4318"),
        ({}, {"OTEL_EXPORTER_OTLP_ENDPOINT": "http://b:4318"}, "http://b:4318"),
        ({"otlp_endpoint": "http://a:4318"}, {"OTEL_EXPORTER_OTLP_ENDPOINT": "http://b:4318"}, "http://a:4318"),
        ({"otlp_endpoint": None}, {"OTEL_EXPORTER_OTLP_ENDPOINT": "http://b:4318"}, None),
        ({"otlp_endpoint": "http://a:4318"}, {"OTEL_SDK_DISABLED": "true"}, None),
    ],
)
def test_otlp_endpoint_precedence(
    tmp_path: Path, file: dict[str, object], env: dict[str, str], endpoint: str | None
) -> None:
    config = tmp_path / "cluster.yaml"
    config.write_text(yaml.safe_dump({"tracing": file}))
    assert load(["--config", str(config)], env).tracing.otlp_endpoint == endpoint


def test_invalid_otlp_endpoint_is_rejected() -> None:
    with pytest.raises(SettingsError, match=r"tracing\.otlp_endpoint: must be a URL like http://collector:4318"):
        load([], {"OTEL_EXPORTER_OTLP_ENDPOINT": "collector:4318"})


def test_no_number_in_a_section_may_be_negative_or_nan() -> None:
    sections = [type(f.default) for f in Settings.model_fields.values() if isinstance(f.default, Section)]
    numbers = [(s, name) for s in sections for name, f in s.model_fields.items() if f.annotation in (int, float)]
    assert numbers
    for section, name in numbers:
        for value in (-1, float("nan")):
            with pytest.raises(ValueError, match=name):
                section(**{name: value})


@pytest.mark.parametrize(
    ("section", "name", "value"),
    [
        ("populator", "totals", {"selfplay": -1}),
        ("queue", "lease_seconds", ".inf"),
        ("queue", "keep_finished_hours", ".inf"),
        ("placement", "preempt_after_seconds", ".inf"),
        ("reaper", "interval_seconds", ".inf"),
        ("reaper", "stale_job_threshold_seconds", ".inf"),
        ("reaper", "stuck_job_threshold_seconds", ".inf"),
        ("reaper", "gpu_idle_seconds", ".inf"),
    ],
)
def test_numbers_that_a_node_cannot_use_are_rejected(tmp_path: Path, section: str, name: str, value: Any) -> None:
    (tmp_path / "wrong.yaml").write_text(f"{section}:\n  {name}: {value}\n")
    with pytest.raises(SettingsError, match=name):
        load(["--config", str(tmp_path / "wrong.yaml")], {})
