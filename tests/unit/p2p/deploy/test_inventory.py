"""Loading the inventory. Errors name the line and field, and are raised before any host is contacted."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest
import yaml

from config import documents
from config.settings import ROOT, build
from p2p.deploy import inventory
from p2p.system.errors import Usage

TWO = "hosts:\n  box-1: 10.0.0.1\n  box-2: {address: 10.0.0.2, priority: 5}\n"


def load(folder: Path, text: str) -> inventory.Inventory:
    path = folder / "hosts.yaml"
    path.write_text(text)
    return inventory.load(path)


def test_omitted_fields_get_defaults(tmp_path: Path) -> None:
    made = load(tmp_path, f"defaults: {{user: ubuntu, labels: {{zone: a}}}}\n{TWO}  box-3: {{labels: {{rack: 7}}}}\n")
    first, second, third = made.hosts
    assert (first.name, first.address, first.node_id, first.advertise) == (
        "box-1",
        "10.0.0.1",
        "box-1",
        "10.0.0.1:8770",
    )
    assert (second.priority, second.user, second.dir) == (5, "ubuntu", "p2p-fleet")
    assert (third.address, third.labels) == ("box-3", {"zone": "a", "rack": "7"})
    assert made.token_file == tmp_path / "token"


def test_hosts_share_the_peer_list_and_keep_their_own_settings(tmp_path: Path) -> None:
    made = load(tmp_path, TWO + "  nat: {advertise: none}\nsettings: {cluster: {voter_target: 5}}\n")
    told = [made.settings_of(host) for host in made.hosts]
    assert [values["peers"] for values in told] == [["10.0.0.1:8770", "10.0.0.2:8770"]] * 3
    assert [values["node_id"] for values in told] == ["box-1", "box-2", "nat"]
    assert [values.get("priority") for values in told] == [None, 5, None]
    assert all(values["cluster"] == {"voter_target": 5} for values in told)
    assert all(values["populator"] == {"enabled": False} for values in told)


def test_a_fleet_may_have_hundreds_of_hosts(tmp_path: Path) -> None:
    made = load(tmp_path, "hosts:\n" + "".join(f"  box-{n}: \n" for n in range(500)))
    told = made.settings_of(made.hosts[499])["peers"]
    assert told == made.settings_of(made.hosts[0])["peers"] == [f"box-{n}:8770" for n in range(16)]


def test_single_host_has_no_peers(tmp_path: Path) -> None:
    made = load(tmp_path, "hosts: {box-1: }\n")
    assert made.settings_of(made.hosts[0])["peers"] == []


def test_host_settings_override_global_settings(tmp_path: Path) -> None:
    made = load(
        tmp_path,
        "settings: {work: {max_jobs: 4, keep_folders: 9}, populator: {enabled: true}}\n"
        "hosts: {a: {settings: {work: {max_jobs: 1}}}, b: }\n",
    )
    assert [made.settings_of(host)["work"] for host in made.hosts] == [
        {"max_jobs": 1, "keep_folders": 9},
        {"max_jobs": 4, "keep_folders": 9},
    ]
    assert made.settings_of(made.hosts[0])["populator"] == {"enabled": True}


def test_tls_uses_the_fleet_ca_or_user_certificates(tmp_path: Path) -> None:
    ours = load(tmp_path, f"tls: true\n{TWO}")
    assert (ours.tls, ours.tls_dir, ours.checked(ours.hosts[0]).scheme) == (True, tmp_path / "tls", "https")
    own = "settings: {tls_cert: c.pem, tls_key: c.key, tls_ca: ca.pem}\n"
    theirs = load(tmp_path, own + TWO)
    assert (theirs.tls, theirs.checked(theirs.hosts[0]).scheme) == (False, "https")
    assert theirs.settings_of(theirs.hosts[0])["tls_ca"] == "ca.pem"
    plain = load(tmp_path, TWO)
    assert plain.checked(plain.hosts[0]).scheme == "http"


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        pytest.param("", ":1: hosts: is missing", id="empty"),
        pytest.param("hosts: [\n", ":2: is not YAML", id="not-yaml"),
        pytest.param("defaults: {}\n", ":1: hosts: is missing", id="no-hosts"),
        pytest.param("hosts: {}\n", ":1: hosts: ", id="no-host"),
        pytest.param("hosts:\n- box-1\n", ":1: hosts: must be a mapping", id="list"),
        pytest.param("host:\n  a: b\n", ":1: unknown key `host`; did you mean `hosts`?", id="top-key"),
        pytest.param(
            "hosts:\n  a:\n    adress: b\n",
            ":3: hosts.a: unknown key `adress`; did you mean `address`?",
            id="key",
        ),
        pytest.param(
            "defaults:\n  usr: x\nhosts: {a: }\n",
            ":2: defaults: unknown key `usr`; did you mean `user`?",
            id="default",
        ),
        pytest.param("hosts:\n  a: {p2p_port: 99999}\n", ":2: hosts.a.p2p_port: ", id="port-range"),
        pytest.param(
            "hosts:\n  a:\n    port: ssh\n", ":3: hosts.a.port: must be a whole number, not 'ssh'", id="port-kind"
        ),
        pytest.param("hosts:\n  a:\n    voter: maybe\n", ":3: hosts.a.voter: ", id="bool"),
        pytest.param("hosts:\n  a: {advertise: here}\n", ":2: hosts.a.advertise: must be HOST:PORT", id="advertise"),
        pytest.param("hosts:\n  a: \n  b: {node_id: a}\n", ":3: hosts.b.node_id: a has a already", id="same-node"),
        pytest.param(
            "hosts:\n  a: 10.0.0.1\n  b: 10.0.0.1\n",
            ":3: hosts.b.advertise: a has 10.0.0.1:8770 already",
            id="same-address",
        ),
        pytest.param(
            "hosts:\n  a: {address: x, p2p_port: 1}\n  b: {address: x, p2p_port: 2}\n",
            ":3: hosts.b.dir: a has p2p-fleet on x already",
            id="same-folder",
        ),
        pytest.param("hosts:\n  a: b\n  a: c\n", ":3: a is there twice, first in line 2", id="twice"),
        pytest.param("hosts:\n  a: {dir: 'x; rm -rf /'}\n", ":2: hosts.a.dir: use only letters", id="folder"),
        pytest.param("hosts:\n  a: {dir: ../up}\n", ":2: hosts.a.dir: use only letters", id="folder-up"),
        pytest.param("hosts:\n  a b: \n", ":2: hosts.a b: is not a valid node id", id="name"),
        pytest.param("hosts:\n  a: {address: 'x y'}\n", ":2: hosts.a.address: 'x y' is not a host name", id="address"),
        pytest.param(
            "hosts:\n  a: u@box\n",
            ":2: hosts.a.address: 'u@box' is not a host name or address; set the user",
            id="user",
        ),
        pytest.param("hosts:\n  a: box:ssh\n", ":2: hosts.a.address: 'box:ssh' is not a host name", id="port-word"),
        pytest.param("hosts:\n  a: box:99999\n", ":2: hosts.a.port: must be less than", id="port-of-address"),
        pytest.param(
            "hosts:\n  a: {address: 'box:1', port: 2}\n",
            ":2: hosts.a.port: is 2, but the address has port 1",
            id="ports",
        ),
        pytest.param(
            "hosts:\n  a:\n    resources: {memory: 16000}\n",
            ":3: hosts.a.resources: unknown key `memory`; did you mean `memory_mb`?",
            id="resources",
        ),
        pytest.param(
            "defaults:\n  resources: {gpus: []}\nhosts:\n  a: {resources: {fixture: x}}\n",
            ":4: hosts.a.resources.fixture: cannot be combined with gpus",
            id="resources-together",
        ),
        pytest.param("hosts:\n  a: {labels: {zone: }}\n", ":2: hosts.a.labels.zone: has no value", id="label"),
        pytest.param("hosts:\n  a: {dir: ~you/x}\n", ":2: hosts.a.dir: ~ is the home of the host's user", id="home"),
        pytest.param("hosts:\n  a: {env: {A-B: c}}\n", ":2: hosts.a.env: 'A-B' is not a valid variable name", id="env"),
        pytest.param("hosts:\n  a: {env: {RINGRIFT_CLUSTER_AUTH_TOKEN: c}}\n", "is set by fleet", id="env-token"),
        pytest.param(
            "hosts: {a: }\nsettings:\n  peers: [b:1]\n",
            ":3: settings.peers: is managed by fleet; use the list",
            id="peers",
        ),
        pytest.param(
            "hosts:\n  a:\n    settings:\n      port: 1\n",
            ":4: settings.port: is managed by fleet; use p2p_port",
            id="own-port",
        ),
        pytest.param(
            "hosts: {a: }\nsettings:\n  cluster:\n    voter_targt: 3\n",
            ":4: settings of a: cluster: unknown key `voter_targt`; did you mean `voter_target`?",
            id="setting",
        ),
        pytest.param(
            "hosts: {a: }\nsettings: {cluster: {voter_target: 4}}\n",
            ":2: settings of a: cluster.voter_target: must be odd",
            id="even",
        ),
        pytest.param(
            "tls: true\nhosts: {a: }\nsettings:\n  tls_ca: ca.pem\n",
            ":4: settings.tls_ca: is managed by fleet; use tls_dir",
            id="tls-twice",
        ),
        pytest.param("tls: maybe\nhosts: {a: }\n", ":1: tls: must be true or false, not 'maybe'", id="tls-kind"),
        pytest.param(
            "hosts: {a: }\nsettings: {tls_ca: ca.pem}\n",
            "your own CA needs tls_cert, tls_key and tls_ca",
            id="half-of-tls",
        ),
        pytest.param(
            "hosts: {a: {advertise: none}, b: {advertise: none}}\n", "no node can be reached", id="no reachable node"
        ),
    ],
)
def test_error_names_the_line_and_field(tmp_path: Path, text: str, sentence: str) -> None:
    with pytest.raises(Usage) as caught:
        load(tmp_path, text)
    assert sentence in caught.value.sentence and str(tmp_path / "hosts.yaml") in caught.value.sentence
    assert caught.value.code == 2


def test_missing_inventory_error_says_how_to_create_one(tmp_path: Path) -> None:
    with pytest.raises(Usage) as caught:
        inventory.load(tmp_path / "nowhere.yaml")
    assert "p2pctl fleet up HOST" in caught.value.hint


def test_names_and_labels_are_kept_verbatim(tmp_path: Path) -> None:
    labels = "{country: NO, rack: 07, slot: 010, at: 12:30, v: 1.10, ssd: yes}"
    made = load(tmp_path, f"hosts:\n  8: 10.0.0.1\n  010: {{address: 10.0.0.2, labels: {labels}}}\n")
    assert [(host.name, host.node_id) for host in made.hosts] == [("8", "8"), ("010", "010")]
    assert made.hosts[1].labels == {
        "country": "NO", "rack": "07", "slot": "010", "at": "12:30", "v": "1.10", "ssd": "yes",
    }  # fmt: skip


@pytest.mark.parametrize(
    ("address", "dialled", "port", "advertise"),
    [
        ("203.0.113.11:40022", "203.0.113.11", 40022, "203.0.113.11:8770"),
        ("box.example.org:22", "box.example.org", 22, "box.example.org:8770"),
        ("'[2001:db8::1]:40022'", "2001:db8::1", 40022, "[2001:db8::1]:8770"),
        ("2001:db8::1", "2001:db8::1", None, "[2001:db8::1]:8770"),
    ],
)
def test_an_address_may_have_an_ssh_port(
    tmp_path: Path, address: str, dialled: str, port: int | None, advertise: str
) -> None:
    (host,) = load(tmp_path, f"hosts:\n  a: {address}\n").hosts
    assert (host.address, host.port, host.advertise) == (dialled, port, advertise)


def test_host_reads_settings_with_units_and_anchors(tmp_path: Path) -> None:
    made = load(
        tmp_path,
        "x-box: &box {memory_mb: 16G, cpus: 4}\n"
        "settings: {queue: {lease_seconds: 2m}, work: {max_jobs: 4}, x-note: ours}\n"
        "hosts: {a: {resources: *box, settings: {work: }}}\n",
    )
    written = documents.parse(yaml.safe_dump(made.settings_of(made.hosts[0]))).value
    settings = build(written | {"host": "127.0.0.1", "data_dir": "data"})
    assert (settings.queue.lease_seconds, settings.work.max_jobs) == (120, 4)
    assert made.hosts[0].resources == {"memory_mb": 16_384, "cpus": 4}


def test_paths_expand_the_home_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/me")
    made = load(tmp_path, "token_file: $HOME/token\ntls_dir: ~/tls\nhosts: {a: {dir: $HOME/fleet, key: ~/.ssh/id}}\n")
    assert (made.token_file, made.tls_dir, made.known_hosts) == (
        Path("/home/me/token"),
        Path("/home/me/tls"),
        Path("/home/me/.ssh/known_hosts"),
    )
    assert (made.hosts[0].dir, made.hosts[0].key) == ("~/fleet", "/home/me/.ssh/id")


def test_limit_selects_hosts_and_suggests_the_closest_name(tmp_path: Path) -> None:
    made = load(tmp_path, TWO)
    assert [host.name for host in made.chosen("box-2, box-1")] == ["box-1", "box-2"]
    with pytest.raises(Usage, match="no host 'bx-2'; did you mean `box-2`"):
        made.chosen("bx-2")
    with pytest.raises(Usage, match="names no host"):
        made.chosen(" ,")


def test_token_is_created_once_with_mode_600(tmp_path: Path) -> None:
    made = load(tmp_path, TWO)
    token = inventory.token_of(made)
    assert len(token) == 64 and inventory.token_of(made) == token
    assert stat.S_IMODE(made.token_file.stat().st_mode) == 0o600
    assert sorted(path.name for path in tmp_path.iterdir()) == ["hosts.yaml", "token"]


def test_make_once_does_not_overwrite(tmp_path: Path) -> None:
    """Two concurrent commands may both find the file missing."""
    for content in (b"first", b"second"):
        inventory.make_once(tmp_path / "secret", content)
    assert [(path.name, path.read_bytes()) for path in tmp_path.iterdir()] == [("secret", b"first")]


def test_token_readable_by_others_is_rejected(tmp_path: Path) -> None:
    made = load(tmp_path, TWO)
    made.token_file.write_text("x" * 20)
    made.token_file.chmod(0o644)
    with pytest.raises(Usage, match="can be read by others"):
        inventory.token_of(made)


def test_the_example_is_valid_and_explains_every_key() -> None:
    path = ROOT / "config/hosts.example.yaml"
    assert len(inventory.load(path).hosts) == 5
    text = path.read_text()
    for model in (inventory.InventoryFile, inventory.HostFields):
        for field in model.model_fields:
            assert f"{field}:" in text, field
