//! Tests of how the file, environment variables and flags combine.

use std::path::PathBuf;

use mainstem_core::config::Credential;
use mainstem_net::config::HandshakeFirst;

use super::{load, load_with};
use crate::options::{LogFormat, LogLevel, Options};
use crate::{Setting, Sources};

fn environment(pairs: &[(&str, &str)]) -> Sources {
    let environment = pairs
        .iter()
        .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()))
        .collect();
    Sources {
        environment,
        ..Sources::default()
    }
}

fn flag(flag: &str, key: &str, text: &str) -> Setting {
    Setting {
        flag: flag.to_owned(),
        key: key.to_owned(),
        text: text.to_owned(),
    }
}

#[test]
fn no_sources_yield_the_defaults() {
    let options = Sources::default().load().unwrap();
    assert_eq!(options, Options::default());
    assert_eq!(options.data_dir, PathBuf::from("./mainstem-data"));
    assert_eq!(
        (options.nats.listen.host.as_str(), options.nats.listen.port),
        ("", 4222)
    );
    assert_eq!(
        (options.admin.bind_host(), options.admin.port),
        ("127.0.0.1", Some(8222))
    );
    assert_eq!(options.nats.websocket, None);
}

#[test]
fn empty_files_yield_the_defaults() {
    for yaml in [
        "",
        "# nothing\n",
        "---\n",
        "nats:\nlog: null\nauth: {accounts: }\n",
        "\u{feff}",
    ] {
        let options = load(yaml).unwrap();
        assert_eq!(
            Options {
                config_file: None,
                ..options
            },
            Options::default(),
            "{yaml:?}"
        );
    }
}

#[test]
fn a_file_sets_keys_of_every_kind() {
    let options = load(
        "server_name: n1\n\
         drain_timeout: 5s\n\
         nats:\n  port: 0\n  max_payload: 2MiB\n  ping_interval: 2m\n  client_advertise: \"n1.example.com:4222\"\n\
         \x20 tls:\n    cert_file: $DIR/cert.pem\n    key_file: $DIR/key.pem\n    handshake_first: 300ms\n\
         \x20 websocket: {port: 9222, compression: true, allowed_origins: [\"https://a.b\"]}\n\
         admin: {port: off}\n\
         limits: {workers: 2, max_pending: 10MB}\n\
         auth:\n  no_auth_user: bob\n  accounts: [{name: A, max_connections: 3}]\n  users:\n\
         \x20   - {name: bob, password: 12345, account: A}\n\
         \x20   - nkey: UAFHG6FUD2UU4SDFVAFUL5LDFO2XM4WYM76UNXTPJYJK7EEMYRBHT2VE\n\
         \x20     permissions: &p\n        publish: {deny: [secret.>]}\n        subscribe: {allow: [\"a.* q\"]}\n\
         \x20       allow_responses: {max: off, expires: 5s}\n\
         \x20   - {name: CN=x, certificate: true, permissions: *p}\n\
         log: {format: json, level: trace, utc: true}\n",
    )
    .unwrap();
    assert_eq!(options.nats.server_name, "n1");
    assert_eq!(options.drain_timeout_ms, 5_000);
    assert_eq!(options.nats.listen.port, 0);
    assert_eq!(options.nats.max_payload_bytes, 2 << 20);
    assert_eq!(
        options.nats.client_advertise.as_deref(),
        Some("n1.example.com:4222")
    );
    assert_eq!(
        options.nats.tls.as_ref().unwrap().handshake_first,
        HandshakeFirst::Auto(300)
    );
    assert_eq!(options.nats.tls.as_ref().unwrap().timeout_ms, 2_000);
    let websocket = options.nats.websocket.as_ref().unwrap();
    assert_eq!((websocket.listen.port, websocket.compression), (9222, true));
    assert_eq!(options.admin.port, None);
    assert_eq!(
        (options.limits.workers, options.limits.max_pending_bytes),
        (2, Some(10_000_000))
    );
    assert_eq!(options.auth.accounts[0].max_connections, Some(3));
    let users = &options.auth.users;
    assert_eq!(users[0].credential, Credential::Password("12345".into()));
    assert_eq!(
        (users[0].account.as_str(), users[1].account.as_str()),
        ("A", "$G")
    );
    assert_eq!(users[1].credential, Credential::Nkey);
    let permissions = users[1].permissions.as_ref().unwrap();
    assert_eq!(permissions.publish.allow, None);
    assert_eq!(permissions.publish.deny, ["secret.>"]);
    assert_eq!(permissions.subscribe.allow, Some(vec!["a.* q".to_owned()]));
    let responses = permissions.allow_responses.unwrap();
    assert_eq!((responses.max_messages, responses.expires_ms), (-1, 5_000));
    assert_eq!(
        (&users[2].credential, &users[2].permissions),
        (&Credential::Certificate, &users[1].permissions)
    );
    assert_eq!(options.log.format, LogFormat::Json);
    assert!(options.log.trace && options.log.debug && options.log.utc);
}

#[test]
fn flags_override_variables_which_override_the_file() {
    let yaml = "nats: {port: 1, host: file}\nlog: {level: warn}\n";
    let sources = Sources {
        flags: vec![flag("--nats-port", "nats.port", "3")],
        ..environment(&[("MAINSTEM_NATS_PORT", "2"), ("MAINSTEM_NATS_HOST", "variable")])
    };
    let options = load_with(yaml, sources).unwrap();
    assert_eq!(
        (options.nats.listen.port, options.nats.listen.host.as_str()),
        (3, "variable")
    );
    assert_eq!(options.log.level, LogLevel::Warn);
}

#[test]
fn variables_reach_every_kind_of_key() {
    let sources = environment(&[
        ("MAINSTEM_SERVER_NAME", "n2"),
        ("MAINSTEM_ADMIN_PORT", "off"),
        (
            "MAINSTEM_NATS_WEBSOCKET_ALLOWED_ORIGINS",
            "https://a.b, https://c.d",
        ),
        ("MAINSTEM_NATS_WEBSOCKET_COMPRESSION", "true"),
        ("MAINSTEM_LOG_FILE", "null"),
        ("MAINSTEM_NATS_PING_INTERVAL", "30s"),
    ]);
    let options = load_with("log: {file: x}\n", sources).unwrap();
    assert_eq!(options.nats.server_name, "n2");
    assert_eq!(options.admin.port, None);
    assert_eq!(options.log.file, None);
    assert_eq!(options.nats.ping_interval_ms, 30_000);
    let websocket = options.nats.websocket.unwrap();
    assert!(websocket.compression);
    assert_eq!(websocket.allowed_origins, ["https://a.b", "https://c.d"]);
}

#[test]
fn trailing_newlines_are_stripped_from_secrets() {
    let token = |yaml: &str, sources: Sources| load_with(yaml, sources).map(|options| options.auth.token);
    let given = Ok(Some("s3cret".to_owned()));
    let variable = |text| environment(&[("MAINSTEM_AUTH_TOKEN", text)]);
    assert_eq!(token("", variable("s3cret\n")), given);
    assert_eq!(token("", variable("s3cret\r\n")), given);
    assert_eq!(
        token("auth:\n  token: |\n    s3cret\n", Sources::default()),
        given
    );
    let flags = vec![flag("--set", "auth.token", "s3cret\n")];
    assert_eq!(
        token(
            "",
            Sources {
                flags,
                ..Sources::default()
            }
        ),
        given
    );
    let padded = load_with("", variable("s3cret ")).unwrap();
    assert_eq!(padded.auth.token.as_deref(), Some("s3cret "));
    assert!(padded.warnings[0].starts_with("the token begins or ends with whitespace"));
}

#[test]
fn an_empty_variable_does_not_unset_the_token() {
    for text in ["", "\n", " "] {
        let failure = load_with(
            "auth: {token: s3cret}\n",
            environment(&[("MAINSTEM_AUTH_TOKEN", text)]),
        )
        .unwrap_err();
        assert!(!failure.is_usage);
        assert!(
            failure.lines[0].starts_with("MAINSTEM_AUTH_TOKEN: auth.token: the value is empty; "),
            "{failure}"
        );
    }
    // Unsetting the token requires an explicit `null`, and produces a warning.
    let options = load_with(
        "auth: {token: s3cret}\n",
        environment(&[("MAINSTEM_AUTH_TOKEN", "null")]),
    )
    .unwrap();
    assert_eq!(options.auth.token, None);
    assert_eq!(
        options.warnings,
        ["MAINSTEM_AUTH_TOKEN unsets the token that was configured earlier"]
    );
}

#[test]
fn empty_values_do_not_lift_restrictions() {
    let variables = environment(&[("MAINSTEM_AUTH_USERS_FILE", "")]);
    let lines = load_with("auth: {users_file: /etc/users}\n", variables)
        .unwrap_err()
        .lines;
    assert!(
        lines[0].starts_with("MAINSTEM_AUTH_USERS_FILE: auth.users_file: the value is empty; "),
        "{lines:?}"
    );
    for (variable, text, expected_error) in [
        (
            "MAINSTEM_NATS_TLS_PINNED_CERTS",
            ",",
            "nats.tls.pinned_certs: no value; ",
        ),
        (
            "MAINSTEM_NATS_TLS_MIN_VERSION",
            "",
            "nats.tls.min_version: the value is empty; ",
        ),
    ] {
        let lines = environment(&[(variable, text)]).load().unwrap_err().lines;
        assert!(lines[0].contains(expected_error), "{lines:?}");
    }
    for keys in ["allowed_connection_types:", "permissions: {publish: {allow: }}"] {
        let text = format!("auth:\n  users:\n    - name: a\n      password: b\n      {keys}\n");
        let lines = load(&text).unwrap_err();
        assert!(lines[0].contains(": the value is empty; "), "{lines:?}");
    }
    // A template renders an empty list of users in these forms.
    for text in ["auth:\n  users:\n", "auth: {users: []}\n"] {
        let warnings = load(text).unwrap().warnings;
        assert!(
            warnings.len() == 1 && warnings[0].ends_with("auth.users is empty: authentication is disabled"),
            "{warnings:?}"
        );
    }
}

#[test]
fn a_file_may_be_utf_16() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("m.yaml");
    let load = |units: &mut dyn Iterator<Item = [u8; 2]>| {
        std::fs::write(&path, units.flatten().collect::<Vec<u8>>()).unwrap();
        let sources = Sources {
            file: Some(path.clone()),
            ..Sources::default()
        };
        sources.load().map(|options| options.nats.listen.port)
    };
    let text = "\u{feff}nats:\r\n  port: 7\r\n";
    assert_eq!(load(&mut text.encode_utf16().map(u16::to_le_bytes)), Ok(7));
    assert_eq!(load(&mut text.encode_utf16().map(u16::to_be_bytes)), Ok(7));
    assert!(load(&mut [[0xff, 0xfe], [0, 0xd8]].into_iter()).is_err());
}

#[test]
fn default_drain_fits_within_docker_stop_timeout() {
    // Docker waits 10 s, which must also cover ending waiting consumers and closing the store.
    assert!(Options::default().drain_timeout_ms <= 7_000);
}

#[test]
fn problems_name_the_variable_or_flag() {
    let sources = Sources {
        flags: vec![
            flag("--metrics", "admin.metrics_port", "x"),
            flag("--set", "log.level", "loud"),
        ],
        ..environment(&[("MAINSTEM_NATS_MAX_PAYLOAD", "1")])
    };
    let failure = load_with("nats: {port: y}\n", sources).unwrap_err();
    assert!(!failure.is_usage);
    assert_eq!(
        failure.lines,
        [
            "m.yaml:1:14: nats.port: \"y\" is not a port; allowed: 1 to 65535, 0 for any free port, or off",
            "MAINSTEM_NATS_MAX_PAYLOAD: nats.max_payload: \"1\" has no unit; allowed: 1B to 64MiB",
            "--metrics: admin.metrics_port: \"x\" is not a port; allowed: 1 to 65535, 0 for any free port, or off",
            "--set: log.level: \"loud\" is not a valid choice; allowed: error, warn, info, debug, trace",
        ]
    );
    let clash = Sources {
        flags: vec![flag("--admin-port", "admin.port", "4222")],
        ..Sources::default()
    };
    let failure = clash.load().unwrap_err();
    assert!(failure.is_usage);
    assert_eq!(
        failure.lines,
        [
            "--admin-port: admin.port: 4222 is already used by nats.port (default); allowed: a different port, or 0"
        ]
    );
}

#[test]
fn unknown_variables_produce_warnings() {
    let sources = environment(&[
        ("MAINSTEM_NATS_PROT", "1"),
        ("MAINSTEM_ZEBRA", "1"),
        ("MAINSTEM_NATS_PORT", "tcp://10.0.0.1:4222"),
        ("MAINSTEM_PORT_4222_TCP_ADDR", "10.0.0.1"),
        ("MAINSTEM_SERVICE_HOST", "10.0.0.1"),
    ]);
    let options = sources.load().unwrap();
    assert_eq!(
        options.warnings,
        [
            "MAINSTEM_NATS_PROT is not a known variable and is ignored; did you mean MAINSTEM_NATS_PORT?",
            "MAINSTEM_ZEBRA is not a known variable and is ignored",
            "MAINSTEM_NATS_PORT looks like a Kubernetes service link and is ignored",
        ]
    );
    assert_eq!(options.nats.listen.port, 4222);
}

#[test]
fn metrics_port_equal_to_monitoring_port_adds_no_listener() {
    let options = load("admin: {metrics_port: 8222}\n").unwrap();
    assert_eq!(options.admin.metrics_port, None);
}

#[test]
fn unreadable_files_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("m.yaml");
    let load = || {
        let failure = Sources {
            file: Some(path.clone()),
            ..Sources::default()
        }
        .load()
        .unwrap_err();
        assert!(!failure.is_usage);
        failure
            .to_string()
            .replace(&format!("{}/", dir.path().display()), "")
    };
    let missing = load();
    assert_eq!(
        missing,
        "m.yaml: cannot read the configuration file: No such file or directory (os error 2)"
    );
    std::fs::write(&path, b"a: \xff").unwrap();
    assert_eq!(
        load(),
        "m.yaml: not UTF-8: invalid utf-8 sequence of 1 bytes from index 3"
    );
    std::fs::write(&path, vec![b'#'; (1 << 20) + 1]).unwrap();
    assert_eq!(load(), "m.yaml: too large; allowed: 1048576 bytes");
}

#[test]
fn yaml_alias_expansion_is_bounded() {
    let mut yaml = "a: &a0 [x,x,x,x,x,x,x,x,x,x]\n".to_owned();
    for n in 1..8 {
        let inner = vec![format!("*a{}", n - 1); 10].join(",");
        yaml.push_str(&format!("a{n}: &a{n} [{inner}]\n"));
    }
    let lines = load(&yaml).unwrap_err();
    assert!(
        lines[0].ends_with("too many values; allowed: 100000 after expanding aliases"),
        "{lines:?}"
    );
}

#[test]
fn a_password_can_be_read_from_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("alice");
    let yaml = |more: &str| {
        format!(
            "auth: {{users: [{{name: alice, password_file: {}{more}}}]}}\n",
            file.display()
        )
    };
    let refused = |text: &str| {
        std::fs::write(&file, text).unwrap();
        load(&yaml("")).unwrap_err().remove(0)
    };
    let missing = load(&yaml("")).unwrap_err().remove(0);
    assert!(
        missing.contains("auth.users[0].password_file") && missing.contains("cannot read the file"),
        "{missing}"
    );
    assert!(refused("\n").ends_with("the file is empty"));
    assert!(refused(&"x".repeat(5000)).ends_with("too long for a secret; allowed: 4096 bytes"));

    std::fs::write(&file, "s3cret\n").unwrap();
    let users = load(&yaml("")).unwrap().auth.users;
    assert_eq!(users[0].credential, Credential::Password("s3cret".to_owned()));
    let twice = load(&yaml(", password: x")).unwrap_err().remove(0);
    assert!(twice.ends_with("cannot be combined with password"), "{twice}");
}

#[test]
fn off_may_be_quoted() {
    assert_eq!(load("admin: {port: \"off\"}\n").unwrap().admin.port, None);
}

#[test]
fn the_founder_must_be_a_peer() {
    let yaml = |founder: &str| format!("cluster: {{peers: [a:1, b:1], founder: {founder}}}\n");
    assert_eq!(
        load(&yaml("\"b:1\"")).unwrap().cluster.founder.as_deref(),
        Some("b:1")
    );
    let line = load(&yaml("\"c:1\"")).unwrap_err().remove(0);
    assert!(
        line.ends_with(
            "cluster.founder: \"c:1\" is not in cluster.peers; allowed: an address from that list"
        ),
        "{line}"
    );
}

#[test]
fn ports_can_be_turned_off_and_reopened() {
    let is_open = |options: &Options, key: &str| match key {
        "nats.port" => !options.nats.is_port_off,
        "mqtt.port" => options.mqtt.enabled,
        "amqp.port" => options.amqp.enabled,
        "stomp.port" => options.stomp.enabled,
        "kafka.port" => options.kafka.enabled,
        "kafka.external.port" => options.kafka.external.is_some(),
        "http.port" => options.http[0].enabled,
        "rest.port" => options.http[1].enabled,
        "registry.port" => options.http[2].enabled,
        "console.port" => options.http[3].enabled,
        "management.port" => options.http[4].enabled,
        "nats.websocket.port" => options.nats.websocket.is_some(),
        "mqtt.websocket.port" => options.mqtt.websocket.is_some(),
        "stomp.websocket.port" => options.stomp.websocket.is_some(),
        "leafnodes.port" => options.leaf.listen.is_some(),
        "admin.port" => options.admin.port.is_some(),
        "admin.metrics_port" => options.admin.metrics_port.is_some(),
        other => panic!("untested port {other}"),
    };
    let settables = crate::settable_keys();
    // Skip the `tls.plaintext_port` keys, which cannot be set without a certificate in their section.
    for port in settables
        .iter()
        .filter(|key| key.noun == "port" && !key.key.contains(".tls."))
    {
        let key = port.key.as_str();
        let variable = crate::leaves::env_name(key);
        for (first, last, expected) in [("7", "off", false), ("OFF", "7", true)] {
            let mut sources = environment(&[(variable.as_str(), first)]);
            sources.flags.push(flag("--set", key, last));
            let options = sources.load().unwrap();
            assert_eq!(is_open(&options, key), expected, "{key}");
            let printed = load(&crate::effective_yaml(&options)).unwrap();
            assert_eq!(is_open(&printed, key), expected, "{key}, printed");
        }
    }
    for section in [
        "mqtt",
        "amqp",
        "stomp",
        "kafka",
        "http",
        "rest",
        "registry",
        "console",
        "management",
    ] {
        let options = load(&format!("{section}: {{port: off, enabled: true}}\n")).unwrap();
        assert!(!is_open(&options, &format!("{section}.port")), "{section}");
    }
    let options = load("mqtt: {port: off,  websocket: {port: 7}}\n").unwrap();
    assert!(!options.mqtt.enabled && options.warnings[0].contains("WebSocket"));
}

#[test]
fn capitalized_booleans_and_all_line_endings_are_accepted() {
    for end in ["\n", "\r", "\r\n"] {
        let yaml = "\u{feff}# comment\nlog:\n  utc: True\n  time: FALSE\n".replace('\n', end);
        let log = load(&yaml).unwrap().log;
        assert!(log.utc && !log.time, "{end:?}");
    }
}

#[test]
fn problems_do_not_print_url_credentials() {
    for yaml in [
        "bridges: [{address: 'mqtt://ann:tulip@h'}]",
        "cluster: {peers: 'nats://tulip@h:1'}",
    ] {
        let lines = load(yaml).unwrap_err();
        assert!(!lines.concat().contains("tulip"), "{lines:?}");
    }
}

#[test]
fn default_http_ports_yield_to_configured_listeners() {
    let options =
        load("admin: {port: 8081}\nmqtt: {websocket: {port: 8090}}\nregistry: {host: 0.0.0.0}\n").unwrap();
    assert_eq!(
        options.http.map(|http| http.enabled),
        [false, true, false, true, false]
    );
    assert!(
        options
            .warnings
            .iter()
            .any(|warning| warning.contains("admin.port uses its default port 8081"))
    );
    assert!(load("admin: {port: 8081}\nregistry: {port: 8081}\n").is_err());
}

#[test]
fn the_defaults_of_an_image_yield_to_settings() {
    let image = || {
        environment(&[
            ("MAINSTEM_DEFAULT_HOST", "10.0.0.1"),
            ("MAINSTEM_DEFAULT_DATA_DIR", "/data"),
        ])
    };
    let all_listeners = "{nats: {websocket: {port: 1}}, mqtt: {websocket: {port: 2}}, stomp: {websocket: {port: 3}}, \
                         kafka: {external: {port: 4}}, leafnodes: {port: 5}}";
    let options = load_with(all_listeners, image()).unwrap();
    assert_eq!(options.warnings, [""; 0]);
    assert_eq!(options.data_dir, PathBuf::from("/data"));
    assert_eq!(options.admin.bind_host(), "10.0.0.1");
    // Only `admin.host` stays unset, because a configured one serves more endpoints.
    assert_eq!(options.admin.host, None);
    let printed = crate::effective_yaml(&options);
    let unset = printed.lines().filter(|line| line.trim() == "host: null");
    assert_eq!(unset.count(), 1, "{printed}");

    let settings = "{data_dir: /own, nats: {host: a}, mqtt: {host: b}, admin: {host: c}}";
    let options = load_with(settings, image()).unwrap();
    assert_eq!(options.data_dir, PathBuf::from("/own"));
    assert_eq!(options.nats.listen.host, "a");
    assert_eq!(options.mqtt.host.as_deref(), Some("b"));
    assert_eq!(options.admin.bind_host(), "c");
}
