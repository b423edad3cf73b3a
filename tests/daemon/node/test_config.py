"""The configuration: defaults, overrides, and refusals that say where and what."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from daemon.node.config.file import load
from daemon.node.config.sections import Config, ConfigError


def write(folder: Path, text: str) -> Path:
    path = folder / "fairwayd.toml"
    path.write_text(text)
    return path


def test_an_empty_file_gives_all_defaults(tmp_path: Path) -> None:
    config = load(write(tmp_path, ""))
    assert config == Config()
    assert (config.api.port, config.raft.port, config.join.port) == (7443, 7444, 7445)
    assert config.socket_path == Path("/run/fairway/fairwayd.sock")


def test_every_value_can_be_set(tmp_path: Path) -> None:
    config = load(
        write(
            tmp_path,
            """
            [host]
            name = "host-1"
            state_folder = "/srv/fairway"
            advertise_address = "192.0.2.7"
            [api]
            port = 8443
            [network]
            dns_upstreams = ["192.0.2.53", "2001:db8::53"]
            host_network_allowed = true
            [storage]
            allowed_bind_mounts = ["/srv/data"]
            [logs]
            size_bytes_max = 1_000_000
            [timing]
            heartbeat_ms = 200
            host_down_ms = 600
            """,
        )
    )
    assert config.host.name == "host-1"
    assert config.api.port == 8443
    assert config.network.dns_upstreams == ("192.0.2.53", "2001:db8::53")
    assert config.network.host_network_allowed
    assert config.storage.allowed_bind_mounts == ("/srv/data",)
    assert config.storage.volumes_folder == Path("/srv/fairway/volumes")
    assert config.identity_folder == Path("/srv/fairway/identity")
    assert config.timing.host_down_ms == 600


@pytest.mark.parametrize(
    ("text", "line", "words"),
    [
        ("[hosts]\nname = 'a'", 1, "did you mean 'host'"),
        ("[host]\n\nnmae = 'a'", 3, "did you mean 'name'"),
        ("port = 1", 1, "is not known"),
        ("# one\nhost = 'a'", 2, "must be a table"),
        ("host.nmae = 'a'", 1, "did you mean 'name'"),
        ("[api]\nport = '7443'", 2, "must be a whole number"),
        ("[api]\nport = true", 2, "must be a whole number"),
        ("[api]\nport = 70000", 2, "not between 1 and 65535"),
        ("[api]\nlisten_address = 'localhost'", 2, "not an IP address"),
        ("[host]\nadvertise_address = '0.0.0.0'", 2, "no address of one host"),
        ("[host]\nname = 'Host_1'", 2, "lower-case"),
        ("[host]\nstate_folder = 'state'", 2, "not an absolute path"),
        ("[resources]\nshared_devices = ['gpu']", 2, "'gpu' is neither a kind of device (vendor.com/class) nor one"),
        ("[host]\nstate_folder = 7", 2, "a path in quotes"),
        ("[containerd]\ncgroup_parent = 'fairway'", 2, "begins with '/'"),
        ("[containerd]\nsocket = '/" + "a" * 120 + "'", 2, "too long"),
        ("[network]\ndns_upstreams = '192.0.2.1'", 2, "a list of texts"),
        ("[network]\ndns_upstreams = [1]", 2, "a list of texts"),
        ("[network]\nhost_network_allowed = 1", 2, "must be true or false"),
        ("[network]\ninterface_prefix = 'fairway'", 2, "1 to 4"),
        ("[storage]\nallowed_bind_mounts = ['/srv/../etc']", 2, "without '..'"),
        ("[raft]\nport = 7443", 2, "set for both [api] and [raft]"),
        ("[timing]\nheartbeat_ms = 2000", 1, "twice heartbeat_ms"),
        ("[timing]\nraft_election_ms_min = 2000\nraft_election_ms_max = 2000", 3, "larger"),
        ("[timing]\nraft_heartbeat_ms = 500", 1, "at least 4"),
    ],
)
def test_what_is_wrong_is_named_with_its_line(tmp_path: Path, text: str, line: int, words: str) -> None:
    path = write(tmp_path, text)
    with pytest.raises(ConfigError) as caught:
        load(path)
    assert str(caught.value).startswith(f"{path}:{line}: ")
    assert words in str(caught.value)


def test_broken_toml_and_missing_files_are_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="is not valid TOML"):
        load(write(tmp_path, "host = "))
    with pytest.raises(ConfigError, match="no such file"):
        load(tmp_path / "absent.toml")
    (tmp_path / "latin.toml").write_bytes(b'[host]\nzone = "K\xf6ln"\n')
    with pytest.raises(ConfigError, match=r"latin\.toml:2: byte 0xF6 is not UTF-8 text; save the file as UTF-8"):
        load(tmp_path / "latin.toml")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_files_are_read_as_editors_save_them(tmp_path: Path, encoding: str, line_end: str) -> None:
    path = tmp_path / "fairwayd.toml"
    path.write_bytes(f'[host]{line_end}state_folder = "/srv/Köln"{line_end}'.encode(encoding))
    assert load(path).host.state_folder == Path("/srv/Köln")


def test_a_missing_default_file_is_no_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("daemon.node.config.file.DEFAULT_PATH", tmp_path / "absent.toml")
    assert load() == Config()


def test_systemd_does_not_restart_a_daemon_whose_settings_are_wrong(tmp_path: Path) -> None:
    path = tmp_path / "fairwayd.toml"
    path.write_text("[host]\nnmae = 'a'\n")
    done = subprocess.run([sys.executable, "-m", "daemon.main", "--config", str(path)], capture_output=True, text=True)
    assert "line 2" in done.stderr or ":2:" in done.stderr
    unit = (Path(__file__).parents[3] / "packaging/fairwayd.service").read_text()
    assert f"\nRestartPreventExitStatus={done.returncode}\n" in unit


def test_a_zone_may_only_have_a_longer_time_limit(tmp_path: Path) -> None:
    zone = '[[timing.zones]]\nname = "home"\nhost_down_ms = {}\n'
    (home,) = load(write(tmp_path, zone.format(30_000))).timing.zones
    assert (home.name, home.host_down_ms) == ("home", 30_000)
    for text, words in [(zone.format(2_000), "must be at least that in"), (zone.format(9_000) * 2, "another zone")]:
        with pytest.raises(ConfigError, match=f":1: .*{words}"):
            load(write(tmp_path, text))
