"""Settings: where they come from, which one wins, and what is refused at once."""

import os
from contextlib import suppress
from pathlib import Path

import pytest

from woodpecker.app.store.urls import as_url
from woodpecker.config import SETTINGS, Config, load, paths
from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.options import BOUNDS
from woodpecker.log.storage.cloud_profile import read_profile


@pytest.fixture
def home(tmp_path: Path) -> Path:
    (tmp_path / "cwd").mkdir()
    return tmp_path


def _load(home: Path, flags=None, **environ: str) -> Config:
    return load(flags or {}, {"HOME": str(home), **environ}, home / "cwd")


def _source(config: Config, name: str) -> str:
    return next(chosen.source for setting, chosen in config if setting.name == name)


def test_without_anything_the_store_is_in_the_data_folder(home: Path) -> None:
    assert _load(home)["store"] == (home / ".local/share/woodpecker").as_uri()
    data = _load(home, XDG_DATA_HOME=str(home / "d"))
    assert data["store"] == (home / "d/woodpecker").as_uri()
    assert _load(home, XDG_DATA_HOME="relative")["store"] == _load(home)["store"]
    assert _load(home).log_options() == {}


def test_who_has_no_home_names_a_store(monkeypatch, tmp_path: Path) -> None:
    monkeypatch.delenv("HOME", raising=False)
    monkeypatch.setattr(
        os, "getuid", lambda: 4_000_000_000
    )  # as in containers: no user of the system
    with pytest.raises(InvalidRequest, match="give --store, or set HOME"):
        load({}, {}, tmp_path)
    assert load({"store": "/s"}, {}, tmp_path)["store"] == "/s"
    assert read_profile("", {}).access_key_id == ""
    with pytest.raises(InvalidRequest, match="write the path in full"):
        as_url("~/logs")


def test_flag_wins_over_environment_over_file_over_default(home: Path) -> None:
    (home / "cwd/woodpecker.toml").write_text('output = "json"\nstore = "/from-file"\n')
    assert _load(home)["store"] == "/from-file"
    assert _source(_load(home), "store") == str(home / "cwd/woodpecker.toml")
    config = _load(home, WOODPECKER_STORE="/from-env")
    assert (config["store"], _source(config, "store")) == ("/from-env", "WOODPECKER_STORE")
    config = _load(home, {"store": "/from-flag", "output": None}, WOODPECKER_STORE="/from-env")
    assert (config["store"], _source(config, "store")) == ("/from-flag", "flag")
    assert config["output"] == "json"


def test_the_nearest_file_counts_and_a_named_one_alone(home: Path) -> None:
    user = home / ".config/woodpecker"
    user.mkdir(parents=True)
    (user / "woodpecker.toml").write_text('store = "/user"')
    assert _load(home)["store"] == "/user"
    (home / "cwd/woodpecker.toml").write_text('store = "/here"')
    assert _load(home)["store"] == "/here"
    (home / "other.toml").write_text("read_only = true")
    config = _load(home, WOODPECKER_CONFIG=str(home / "other.toml"))
    assert (config["read_only"], _source(config, "store")) == (True, "default")
    with pytest.raises(InvalidRequest, match="there is no such file"):
        _load(home, WOODPECKER_CONFIG=str(home / "none.toml"))


def test_options_for_new_logs(home: Path) -> None:
    (home / "cwd/woodpecker.toml").write_text(
        '[log]\nsegment_max_bytes = 1_000_000\ncompression = "zstd"\n'
    )
    config = _load(home, WOODPECKER_LOG_RETENTION_AGE_S="none", WOODPECKER_LOG_LINGER_MS="5")
    assert config.log_options() == {
        "segment_max_bytes": 1_000_000,
        "compression": "zstd",
        "retention_age_s": None,
        "linger_ms": 5,
    }


def test_every_log_option_is_a_setting_with_bounds() -> None:
    assert {f"log.{name}" for name in BOUNDS} == {n for n in SETTINGS if n.startswith("log.")}
    assert all(setting.bounds for name, setting in SETTINGS.items() if name.startswith("log."))


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("stor = '/x'", "unknown setting 'stor': did you mean 'store'"),
        ("[log]\nlinger = 1", "unknown setting 'log.linger': did you mean 'log.linger_ms'"),
        ("[log]\nlinger_ms = -1", "linger_ms=-1: must be within"),
        ("[log]\nlinger_ms = '1'\nmode = 'quick'", "mode='quick': must be one of"),
        ("read_only = 'maybe'", "read_only='maybe': must be true or false"),
        ("output = 'xml'", "output='xml': must be one of table, json"),
        ("store = 3", "store=3: must be text"),
        ("[logstore]\ncache_bytes = inf", "cache_bytes=inf: must be a whole number"),
        ("[logstore]\ncache_bytes = nan", "cache_bytes=nan: must be a whole number"),
        ("[logstore]\ncache_bytes = '1,5GB'", "or a size such as 500kB"),
        ("[log]\nretention_age_s = '1 month'", "or a duration such as"),
        ("[log]\nlinger_ms = inf", "linger_ms=inf: must be an integer"),
        ("[streaming]\npchannels = 2.7", "pchannels=2.7: must be a whole number"),
        ("[streaming]\naddress = ['a:1', 2]", "must be text"),
        ("store = '$HOME/wp'", "store contains $HOME"),
        ("[logstore]\ndir = '${DATA}/journal'", "logstore.dir contains ${DATA}"),
        ("store =\u00a0'/x'", "(no-break space)"),
        ("\nstore = \u201c/x\u201d", "(left double quotation mark)"),
        ("log = 3", "unknown setting 'log'"),
        ("store = ", "cannot be read as TOML"),
        ("store = '/a'\nstore = '/b'", "cannot be read as TOML"),
    ],
)
def test_a_bad_file_is_refused_by_name(home: Path, text: str, said: str) -> None:
    path = home / "cwd/woodpecker.toml"
    path.write_text(text)
    with pytest.raises(InvalidRequest) as caught:
        _load(home)
    assert said in str(caught.value)
    assert str(path) in str(caught.value)


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("streaming.kafka_auto_create", "false", "off"),
        ("streaming.kafka_client_certificates", "true", "on"),
        ("streaming.client_certificates", "'OFF'", "off"),
        ("streaming.kafka", "false", "off"),
        ("streaming.kafka", "['a:1', 'b:2=c:3']", "a:1,b:2=c:3"),
        ("streaming.address", "['a:1', 'b:2']", "a:1,b:2"),
        ("streaming.pchannels", "2.0", 2),
        ("log.segment_max_bytes", "1e6", 1_000_000),
        ("logstore.node", "1", "1"),
    ],
)
def test_the_types_of_toml_are_read(home: Path, name: str, text: str, value: object) -> None:
    (home / "cwd/woodpecker.toml").write_text(f"{name} = {text}")
    assert _load(home)[name] == value


def test_paths_in_a_file_are_relative_to_the_file(home: Path) -> None:
    file = home / "wp.toml"
    file.write_text(
        "store = 'data'\ntls_ca = 'tls/ca.pem'\nbuffer = '~/b'\nlogstore.dir = 'journal'\n"
        "metadata = 'etcd://me:pa/$word@h:1/p'"
    )
    (home / "cwd/data").mkdir()
    config = _load(home, WOODPECKER_CONFIG=str(file), WOODPECKER_KEY_FILE="key")
    names = ("store", "tls_ca", "logstore.dir", "buffer", "key_file", "metadata")
    assert [config[name] for name in names] == [
        *(str(home / each) for each in ("data", "tls/ca.pem", "journal")),
        "~/b", "key", "etcd://me:pa/$word@h:1/p",
    ]  # fmt: skip


def test_a_relative_path_that_names_two_stores_is_refused(home: Path) -> None:
    (home / "wp.toml").write_text("store = 'data'\ntls_ca = 'ca.pem'")
    (home / "cwd/data/objects").mkdir(parents=True)
    (home / "cwd/ca.pem").touch()
    environ = {"WOODPECKER_CONFIG": str(home / "wp.toml")}
    with pytest.raises(InvalidRequest, match="exists too: write the path in full"):
        _load(home, **environ)
    assert _load(home, **environ, WOODPECKER_STORE="/other")["tls_ca"] == str(home / "ca.pem")


@pytest.mark.parametrize(
    ("in_file", "environ", "flag", "is_outranked"),
    [
        ("", {"WOODPECKER_STREAMING_ADDRESS": "prod:1"}, "/staging", True),
        ("streaming.address = 'prod:1'", {}, "/staging", True),
        ("store = '/prod'\nstreaming.address = 'prod:1'", {"WOODPECKER_STORE": "/staging"}, None, True),
        ("store = '/prod'\nstreaming.address = 'prod:1'", {}, "/prod", False),
        ("streaming.address = 'prod:1'", {"WOODPECKER_STORE": "/prod"}, None, False),
        ("store = '/staging'", {"WOODPECKER_STREAMING_ADDRESS": "prod:1"}, None, False),
    ],
)  # fmt: skip
def test_another_store_puts_an_address_in_doubt(home, in_file, environ, flag, is_outranked):
    (file := home / "wp.toml").write_text(in_file)
    config = load({"store": flag}, {"WOODPECKER_CONFIG": str(file), **environ}, home / "cwd")
    assert config.store_outranks_address == is_outranked


def test_an_unknown_variable_is_refused_with_the_nearest_name(home: Path) -> None:
    with pytest.raises(
        InvalidRequest, match=r"WOODPECKER_STOR in .*did you mean 'WOODPECKER_STORE'"
    ):
        _load(home, WOODPECKER_STOR="/x")
    with pytest.raises(InvalidRequest, match=r"WOODPECKER_LOG_LINGER_MS: .*must be an integer"):
        _load(home, WOODPECKER_LOG_LINGER_MS="soon")
    _load(home, WOODPECKER_ETCD_USER="me", WOODPECKER_STORE="", PATH="/bin")


def test_metadata_of_one_store_never_meets_another(home: Path) -> None:
    """Else the empty directory named by the flag would become part of the store in the file."""
    (home / "cwd/woodpecker.toml").write_text(
        'store = "s3://b/p"\nmetadata = "etcd://h:1/p"\nbuffer = "file:///fast"\n'
    )
    assert _load(home)["metadata"] == "etcd://h:1/p"
    config = _load(home, {"store": "/tmp/other"})
    assert (config["metadata"], config["buffer"]) == (None, None)
    assert "belongs to the store named there" in _source(config, "metadata")
    config = _load(home, {"store": "/tmp/other", "metadata": "etcd://h:1/q"})
    assert config["metadata"] == "etcd://h:1/q"


def _sample(setting) -> str:
    """Return a valid value that is not the default."""
    candidates = [str(setting.low), str(setting.high), *setting.bounds.replace(",", " ").split()]
    for text in [*reversed(candidates), "/some/where"]:
        with suppress(InvalidRequest):
            if load({"store": "/s", setting.name: text}, {})[setting.name] != setting.default:
                return text
    raise AssertionError(setting.name)


@pytest.mark.parametrize("others", [{}, {"store": "/given/by/flag"}])
def test_every_variable_works_like_its_flag(home: Path, others) -> None:
    for setting in SETTINGS.values():
        if setting.name not in others:
            text = _sample(setting)
            by_flag = _load(home, {**others, setting.name: text})
            by_variable = _load(home, others, **{setting.variable: text})
            assert by_variable[setting.name] == by_flag[setting.name], setting.name


@pytest.mark.parametrize("name", ["metadata", "buffer"])
def test_a_setting_follows_the_store_unless_it_was_given_for_another(home, name, caplog) -> None:
    paths.warn_once.cache_clear()
    variable = SETTINGS[name].variable
    environ = {variable: "file:///fast", "WOODPECKER_STORE": "/data/"}
    assert _load(home, {"store": "file:///data"}, **environ)[name] == "file:///fast"
    assert not caplog.messages
    assert _load(home, {"store": "/other"}, **environ)[name] is None
    assert f"{variable} is ignored" in caplog.text
    file = home / "cwd/woodpecker.toml"
    file.write_text(f'{name} = "file:///fast"\n')
    assert _load(home, {"store": "/other"})[name] == "file:///fast"
    assert _load(home, WOODPECKER_STORE="/other")[name] == "file:///fast"
    file.write_text('store = "/data"\n')
    assert _load(home, {"store": "/other"}, **{variable: "file:///fast"})[name] is None


def test_contradictions_are_refused(home: Path) -> None:
    (home / "cwd/woodpecker.toml").write_text('store = "s3://b/p"\n[log]\nmode = "file"\n')
    with pytest.raises(InvalidRequest, match=r"log.mode=file .* contradicts store=s3://b/p"):
        _load(home)
    assert _load(home, {"buffer": "file:///fast"})["log.mode"] == "file"
    assert _load(home, {"store": "/dir"})["log.mode"] == "file"


def test_settings_of_a_node(home: Path) -> None:
    (home / "cwd/woodpecker.toml").write_text(
        'zone = "a"\n[logstore]\nnode = "n1"\ncache_bytes = 1_000\njournal_max_bytes = "none"\n'
    )
    config = _load(home, {"logstore.cache_bytes": "2000"}, WOODPECKER_LOGSTORE_LISTEN="h:1")
    assert (config["zone"], config["logstore.node"]) == ("a", "n1")
    assert (config["logstore.listen"], config["logstore.cache_bytes"]) == ("h:1", 2000)
    assert config["logstore.journal_max_bytes"] is None
    for bad in ("cache_bytes = -1", "cache_bytes = true", "cache_bytes = 'x'", "listen = 3"):
        (home / "cwd/woodpecker.toml").write_text(f"[logstore]\n{bad}\n")
        with pytest.raises(InvalidRequest, match="must be"):
            _load(home)
    (home / "cwd/woodpecker.toml").write_text("[logstore]\ncash_bytes = 1\n")
    with pytest.raises(InvalidRequest, match=r"did you mean 'logstore\.cache_bytes'"):
        _load(home)
    (home / "cwd/woodpecker.toml").unlink()
    _load(home, WOODPECKER_SECRET="hush")


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("WOODPECKER_SERVICE_HOST", "10.0.0.7"),
        ("WOODPECKER_SERVICE_PORT", "7300"),
        ("WOODPECKER_SERVICE_PORT_GRPC", "7300"),
        ("WOODPECKER_PORT", "tcp://10.0.0.7:7300"),
        ("WOODPECKER_PORT_7300_TCP", "tcp://10.0.0.7:7300"),
        ("WOODPECKER_PORT_7300_TCP_ADDR", "10.0.0.7"),
        ("WOODPECKER_NODES_SERVICE_HOST", "10.0.0.8"),
        ("WOODPECKER_NODES_PORT_7100_TCP_PROTO", "tcp"),
    ],
)
def test_variables_that_kubernetes_sets_for_a_service_are_left_alone(home, variable, value) -> None:
    assert list(_load(home, **{variable: value})) == list(_load(home))


def test_a_mistyped_port_is_still_told(home: Path) -> None:
    with pytest.raises(InvalidRequest, match="WOODPECKER_PORTS"):
        _load(home, WOODPECKER_PORTS="1")


@pytest.mark.parametrize(
    ("text", "why"),
    [("a = " + "[" * 100_000, "nested too deeply"), ("a = " + "9" * 5_000, "a number is too long")],
)
def test_settings_that_nobody_types(home: Path, text: str, why: str) -> None:
    (home / "cwd/woodpecker.toml").write_text(text)
    with pytest.raises(InvalidRequest, match=rf"woodpecker\.toml cannot be read as TOML: .*{why}$"):
        _load(home)
