//! Invalid configuration files, each with its exact error lines.

use super::load;

const USER_NKEY: &str = "UAFHG6FUD2UU4SDFVAFUL5LDFO2XM4WYM76UNXTPJYJK7EEMYRBHT2VE";

/// Asserts that each file is rejected with the given lines, each prefixed with `m.yaml:`.
fn assert_rejected(cases: &[(&str, &[&str])]) {
    let mut mismatches = String::new();
    for (yaml, expected) in cases {
        let lines = load(yaml).expect_err(yaml);
        let expected: Vec<String> = expected.iter().map(|line| format!("m.yaml:{line}")).collect();
        if lines != expected {
            mismatches.push_str(&format!(
                "{yaml}\nlines:    {lines:#?}\nexpected: {expected:#?}\n\n"
            ));
        }
    }
    assert!(mismatches.is_empty(), "{mismatches}");
}

#[test]
fn invisible_characters_are_named() {
    assert_rejected(&[
        (
            "nats:\n  port:\u{a0}4222\n  host: a\n",
            &[
                "3:7: invalid YAML: mapping values are not allowed in this context; line 2 has a no-break space (U+00A0) in column 8",
            ],
        ),
        (
            "nats:\n  po\u{200b}rt: 4222\n",
            &[
                "2:3: nats.po\u{200b}rt: unknown key; did you mean \"port\"?; line 2 has a zero-width space (U+200B) in \
               column 5",
            ],
        ),
        (
            "auth: {token: \u{201c}s3cret\u{201d}}\n",
            &[
                "1:15: auth.token: the value has a typographic quote (U+201C) at its start or end; remove it, or quote the value; allowed: a non-empty string \
                 (surrounding line endings are removed), or null",
            ],
        ),
        (
            "nats: {websocket: {allowed_origins: [https://a.b\u{a0}]}}\n",
            &[
                "1:38: nats.websocket.allowed_origins: the value has a no-break space (U+00A0) at its start or end; remove it, or quote the value; allowed: a \
               list, each an origin such as https://example.com",
            ],
        ),
    ]);
    // Inside YAML quotes, these characters are taken as intended.
    assert_eq!(
        load("auth: {token: \"\u{201c}s3cret\u{201d}\"}\n")
            .unwrap()
            .auth
            .token
            .as_deref(),
        Some("\u{201c}s3cret\u{201d}")
    );
}

#[test]
fn empty_secrets_are_rejected() {
    const EMPTY: &str =
        "the value is empty; allowed: a non-empty string (surrounding line endings are removed), or null";
    for (yaml, location) in [
        ("auth: {token: \"\"}\n", "1:15: auth.token"),
        (
            "auth: {users: [{name: a, password: \" \"}]}\n",
            "1:36: auth.users[0].password",
        ),
    ] {
        assert_rejected(&[(yaml, &[&format!("{location}: {EMPTY}")])]);
    }
}

#[test]
fn invalid_yaml() {
    let lines = load("operator: a\nresolver {\n  type: full\n}\n").unwrap_err();
    assert!(lines[0].contains("nats-server's format"), "{lines:?}");
    assert_rejected(&[
        (
            "nats: {port: 1",
            &["2:1: invalid YAML: while parsing a flow mapping, did not find expected ',' or '}'"],
        ),
        (
            "nats:\n\tport: 1\n",
            &["2:2: invalid YAML: tabs disallowed within this context (block indentation)"],
        ),
        (
            "nats:\n  port: 1\n host: a\n",
            &["3:2: invalid YAML: while parsing a block mapping, did not find expected key"],
        ),
        (
            "\"open\n",
            &["1:1: invalid YAML: while scanning a quoted scalar, found unexpected end of stream"],
        ),
        (
            "a: *nobody\n",
            &[
                "1:4: invalid YAML: while parsing node, found unknown anchor; put quotes around a value that starts with * or &",
            ],
        ),
        ("nats: &n\n  tls: *n\n", &["2:8: recursive YAML alias"]),
        (
            "nats: {}\n---\nnats: {}\n",
            &["3:1: multiple YAML documents; allowed: one per file"],
        ),
        (
            "nats: !!map {}\n",
            &["1:7: YAML tags are not supported; put quotes around a value that starts with !"],
        ),
        (
            "{[1, 2]: 3}\n",
            &["1:2: this key is not a string; allowed: a key name"],
        ),
        (
            "log:\n  time: true\n  time: true\n",
            &["3:3: duplicate key; first defined on line 2"],
        ),
        (
            "[[[[[[[[[[[[[[[[[1]]]]]]]]]]]]]]]]]\n",
            &["1:17: nested too deeply; allowed: 16 levels"],
        ),
    ]);
}

#[test]
fn unknown_keys() {
    assert_rejected(&[
        (
            "nats:\n  prot: 4222\n",
            &["2:3: nats.prot: unknown key; did you mean \"port\"?"],
        ),
        (
            "natz:\n  port: 1\n",
            &["1:1: natz: unknown key; did you mean \"nats\"?"],
        ),
        (
            "nats: {max-payload: 1MiB}\n",
            &["1:8: nats.max-payload: unknown key; did you mean \"max_payload\"?"],
        ),
        (
            "Server_Name: x\n",
            &["1:1: Server_Name: unknown key; did you mean \"server_name\"?"],
        ),
        (
            "limits:\n  zebra: 1\n",
            &[
                "2:3: limits.zebra: unknown key; allowed: cores, workers, service_threads, stream_threads, reader_threads, compute_threads, storage_jobs, stream_groups, memory, max_pending, worker_queue, route_cache_entries, request_budget, output_budget",
            ],
        ),
        (
            "port: 4222\n",
            &[
                "1:1: port: unknown key; did you mean nats.port or nats.websocket.port or mqtt.port or mqtt.websocket.port or stomp.port or stomp.websocket.port or amqp.port or kafka.port or kafka.external.port or http.port or rest.port or registry.port or console.port or management.port or leafnodes.port or admin.port?",
            ],
        ),
        (
            "max_payload: 1MiB\n",
            &["1:1: max_payload: unknown key; did you mean nats.max_payload?"],
        ),
        (
            "auth:\n  users:\n    - pasword: x\n",
            &["3:7: auth.users[0].pasword: unknown key; did you mean \"password\"?"],
        ),
    ]);
}

#[test]
fn values_of_the_wrong_type() {
    assert_rejected(&[
        (
            "nats: 4222\n",
            &[
                "1:7: nats: a single value is not a section; allowed: a mapping with the keys host, port, client_advertise, \
             no_advertise, max_payload, max_control_line, max_connections, max_subscriptions, max_subject_tokens, \
             max_connections_per_second, ping_interval, max_pings_out, write_deadline, auth_timeout, \
             no_header_support, lame_duck_duration, lame_duck_grace, allow_non_tls, tls, websocket, fixtures_dir",
            ],
        ),
        (
            "- nats\n",
            &[
                "1:1: a list is not a section; allowed: a mapping with the keys server_name, data_dir, pid_file, \
             ports_file_dir, drain_timeout, reload_interval, nats, mqtt, stomp, amqp, kafka, http, rest, registry, console, management, leafnodes, bridges, fixtures, streams, tiered_storage, cluster, admin, telemetry, limits, auth, log",
            ],
        ),
        (
            "nats:\n  port: abc\n",
            &["2:9: nats.port: \"abc\" is not a port; allowed: 1 to 65535, 0 for any free port, or off"],
        ),
        (
            "nats:\n  port: 65536\n",
            &["2:9: nats.port: \"65536\" is not a port; allowed: 1 to 65535, 0 for any free port, or off"],
        ),
        (
            "nats:\n  port: -1\n",
            &["2:9: nats.port: \"-1\" is not a port; allowed: 1 to 65535, 0 for any free port, or off"],
        ),
        (
            "nats:\n  port: +1\n",
            &["2:9: nats.port: \"+1\" is not a port; allowed: 1 to 65535, 0 for any free port, or off"],
        ),
        (
            "nats:\n  port:\n",
            &[
                "2:7: nats.port: the value is empty; put quotes around one that starts with #; allowed: 1 to 65535, 0 for any free port, or off",
            ],
        ),
        (
            "nats:\n  port: on\n",
            &["2:9: nats.port: \"on\" is not a port; allowed: 1 to 65535, 0 for any free port, or off"],
        ),
        (
            "nats:\n  port: [4222]\n",
            &["2:9: nats.port: a list is not a port; allowed: 1 to 65535, 0 for any free port, or off"],
        ),
        (
            "nats:\n  port: {a: 1}\n",
            &["2:9: nats.port: a mapping is not a port; allowed: 1 to 65535, 0 for any free port, or off"],
        ),
        (
            "admin:\n  port: none\n",
            &["2:9: admin.port: \"none\" is not a port; allowed: 1 to 65535, 0 for any free port, or off"],
        ),
        (
            "admin:\n  tls: maybe\n",
            &["2:8: admin.tls: \"maybe\" is not a boolean; allowed: true, false"],
        ),
        (
            "limits:\n  workers: many\n",
            &["2:12: limits.workers: \"many\" is not a count; allowed: an integer from 0 to 1024"],
        ),
        (
            "limits:\n  workers: 1.5\n",
            &["2:12: limits.workers: \"1.5\" is not a count; allowed: an integer from 0 to 1024"],
        ),
        (
            "auth:\n  users: alice\n",
            &["2:10: auth.users: a single value is not a list; allowed: a list of mappings"],
        ),
        (
            "auth:\n  users: [alice]\n",
            &[
                "2:11: auth.users[0]: a single value is not a section; allowed: a mapping with the keys name, password, \
             password_file, nkey, certificate, account, admin_role, rabbitmq_tags, allowed_connection_types, permissions, quota, virtual_hosts",
            ],
        ),
        (
            "nats:\n  websocket:\n    allowed_origins: https://a.b, https://c.d\n",
            &[
                "3:22: nats.websocket.allowed_origins: a comma or space does not make a list; write [a, ...], and quote an item that contains one; allowed: a list, each an origin such \
             as https://example.com",
            ],
        ),
        (
            "nats:\n  websocket:\n    allowed_origins: [https://a.b, [c]]\n",
            &[
                "3:36: nats.websocket.allowed_origins: a list is not an origin such as https://example.com; allowed: a \
             list, each an origin such as https://example.com",
            ],
        ),
    ]);
}

#[test]
fn invalid_sizes_and_durations() {
    let size = "nats.max_payload";
    let sizes = "allowed: 1B to 64MiB";
    for (value, error) in [
        ("1048576", "\"1048576\" has no unit"),
        (
            "64K",
            "\"64K\" has the unknown unit \"K\" (use B, KB, KiB, MB, MiB and so on)",
        ),
        (
            "64 parsecs",
            "\"64 parsecs\" has the unknown unit \"parsecs\" (use B, KB, KiB, MB, MiB and so on)",
        ),
        ("much", "\"much\" is not a size"),
        ("1,5MiB", "\"1,5MiB\" is not a size"),
        ("-1B", "\"-1B\" is not a size"),
        ("0", "0 is below the minimum"),
        ("65MiB", "65MiB is above the maximum"),
        (
            "99999999999999999999GiB",
            "99999999999999999999GiB is above the maximum",
        ),
    ] {
        assert_rejected(&[(
            &format!("nats:\n  max_payload: {value}\n"),
            &[&format!("2:16: {size}: {error}; {sizes}")],
        )]);
    }
    let durations = "allowed: 0ms to 1h";
    for (value, error) in [
        ("20", "\"20\" has no unit"),
        ("2w", "\"2w\" has the unknown unit \"w\" (use ms, s, m, h or d)"),
        ("2d", "2d is above the maximum"),
        ("1.5ms", "1.5ms is not a whole number of milliseconds"),
        ("soon", "\"soon\" is not a duration"),
        ("61m", "61m is above the maximum"),
    ] {
        let yaml = format!("drain_timeout: {value}\n");
        assert_rejected(&[(&yaml, &[&format!("1:16: drain_timeout: {error}; {durations}")])]);
    }
}

#[test]
fn values_out_of_bounds() {
    assert_rejected(&[
        (
            "nats: {max_control_line: 511B}\n",
            &["1:26: nats.max_control_line: 511B is below the minimum; allowed: 512B to 16MiB"],
        ),
        (
            "limits: {max_pending: 1KiB}\n",
            &["1:23: limits.max_pending: 1KiB is below the minimum; allowed: 64KiB to 4GiB, or off"],
        ),
        (
            "limits: {route_cache_entries: 63}\n",
            &[
                "1:31: limits.route_cache_entries: 63 is below the minimum; allowed: an integer from 64 to 16777216, or off",
            ],
        ),
        (
            "limits: {workers: 99999999999999999999}\n",
            &[
                "1:19: limits.workers: 99999999999999999999 is above the maximum; allowed: an integer from 0 to 1024",
            ],
        ),
        (
            "nats: {max_pings_out: 0}\n",
            &["1:23: nats.max_pings_out: 0 is below the minimum; allowed: an integer from 1 to 1000"],
        ),
        (
            "nats: {ping_interval: 1ms}\n",
            &["1:23: nats.ping_interval: 1ms is below the minimum; allowed: 10ms to 24h"],
        ),
    ]);
}

#[test]
fn malformed_strings() {
    assert_rejected(&[
        (
            "log: {level: loud}\n",
            &["1:14: log.level: \"loud\" is not a valid choice; allowed: error, warn, info, debug, trace"],
        ),
        (
            "log: {format: xml}\n",
            &["1:15: log.format: \"xml\" is not a valid choice; allowed: text, json, nats-server"],
        ),
        (
            "log: {filter: \"a=b=c\"}\n",
            &[
                "1:15: log.filter: \"a=b=c\" is not a filter such as info,front_nats=debug; allowed: a filter such as \
             info,front_nats=debug, or null",
            ],
        ),
        (
            "server_name: two words\n",
            &[
                "1:14: server_name: \"two words\" is not a name without whitespace; allowed: a name without whitespace, or null",
            ],
        ),
        (
            "data_dir: \"\"\n",
            &["1:11: data_dir: \"\" is not a directory path; allowed: a directory path"],
        ),
        (
            "nats: {host: \"a b\"}\n",
            &[
                "1:14: nats.host: \"a b\" is not a host name or address, such as 0.0.0.0 or ::; allowed: a host name or \
             address, such as 0.0.0.0 or ::, or null",
            ],
        ),
        (
            "nats: {client_advertise: \"a:0\"}\n",
            &[
                "1:26: nats.client_advertise: \"a:0\" is not HOST or HOST:PORT; allowed: HOST or HOST:PORT, or null",
            ],
        ),
        (
            "admin: {base_path: nats/}\n",
            &[
                "1:20: admin.base_path: \"nats/\" is not a path such as /nats, without a trailing slash; allowed: a path such as \
                 /nats, without a trailing slash, or null",
            ],
        ),
        (
            "nats: {tls: {handshake_first: sometimes}}\n",
            &[
                "1:31: nats.tls.handshake_first: \"sometimes\" is not a choice or duration; allowed: never, always, or 1ms \
                 to 1m",
            ],
        ),
        (
            "nats: {tls: {min_version: 1.1}}\n",
            &["1:27: nats.tls.min_version: \"1.1\" is not a valid choice; allowed: 1.2, 1.3, or null"],
        ),
        (
            "nats: {tls: {pinned_certs: [abc]}}\n",
            &[
                "1:29: nats.tls.pinned_certs: \"abc\" is not a SHA-256 of 64 hexadecimal digits; allowed: a list, each a \
             SHA-256 of 64 hexadecimal digits",
            ],
        ),
    ]);
}

#[test]
fn conflicting_ports() {
    assert_rejected(&[
        (
            "nats:\n  port: 8222\n",
            &[
                "2:9: nats.port: 8222 is already used by admin.port (default); allowed: a different port, or 0",
            ],
        ),
        (
            "admin:\n  port: 4222\n",
            &[
                "2:9: admin.port: 4222 is already used by nats.port (default); allowed: a different port, or 0",
            ],
        ),
        (
            "nats:\n  port: 1\nadmin:\n  metrics_port: 1\n",
            &[
                "4:17: admin.metrics_port: 1 is already used by nats.port (m.yaml:2:9); allowed: a different port, or 0",
            ],
        ),
        (
            "nats:\n  websocket:\n    port: 4222\n",
            &[
                "3:11: nats.websocket.port: 4222 is already used by nats.port (default); allowed: a different port, or 0",
            ],
        ),
        (
            "mqtt:\n  port: 4222\n",
            &["2:9: mqtt.port: 4222 is already used by nats.port (default); allowed: a different port, or 0"],
        ),
        (
            "nats: {websocket: {compression: true}}\nmqtt:\n  websocket:\n    port: 8080\n",
            &[
                "4:11: mqtt.websocket.port: 8080 is already used by nats.websocket.port (default); allowed: a different port, or 0",
            ],
        ),
        (
            "cluster:\n  listen: 127.0.0.1:8222\n",
            &[
                "2:11: cluster.listen: 8222 is already used by admin.port (default); allowed: a different port, or 0",
            ],
        ),
        (
            "nats: {host: localhost, port: 1}\nadmin: {host: 127.0.0.1, port: 1}\n",
            &[
                "2:32: admin.port: 1 is already used by nats.port (m.yaml:1:31); allowed: a different port, or 0",
            ],
        ),
    ]);
}

#[test]
fn missing_or_invalid_files() {
    assert_rejected(&[
        (
            "nats:\n  tls: {}\n",
            &[
                "2:8: nats.tls.cert_file: missing; TLS needs a PEM file with a CERTIFICATE block",
                "2:8: nats.tls.key_file: missing; TLS needs a PEM file with a PRIVATE KEY block",
            ],
        ),
        (
            "nats:\n  tls:\n    cert_file: $DIR/no.pem\n    key_file: $DIR/key.pem\n",
            &[
                "3:16: nats.tls.cert_file: cannot read no.pem: No such file or directory (os error 2); allowed: a PEM file",
            ],
        ),
        (
            "nats:\n  tls:\n    cert_file: $DIR/key.pem\n    key_file: $DIR/cert.pem\n",
            &[
                "3:16: nats.tls.cert_file: key.pem has no CERTIFICATE block; allowed: a PEM file with one",
                "4:15: nats.tls.key_file: cert.pem has no PRIVATE KEY block; allowed: a PEM file with one",
            ],
        ),
        (
            "nats:\n  tls:\n    cert_file: $DIR/cert.pem\n    key_file: $DIR/key.pem\n    ca_file: $DIR/\n",
            &["5:14: nats.tls.ca_file: cannot read : Is a directory (os error 21); allowed: a PEM file"],
        ),
        (
            "nats:\n  tls:\n    cert_file: $DIR/cert.pem\n    key_file: $DIR/other.pem\n",
            &[
                "4:15: nats.tls.key_file: the certificate in 'cert.pem' does not match the private key in 'other.pem'",
            ],
        ),
        (
            "cluster:\n  tls:\n    cert_file: $DIR/cert.pem\n    key_file: $DIR/other.pem\n    ca_file: $DIR/cert.pem\n",
            &[
                "4:15: cluster.tls.key_file: the certificate in 'cert.pem' does not match the private key in 'other.pem'",
            ],
        ),
        (
            "nats:\n  websocket:\n    tls: {}\n",
            &[
                "3:10: nats.websocket.tls.cert_file: missing; TLS needs a PEM file with a CERTIFICATE block",
                "3:10: nats.websocket.tls.key_file: missing; TLS needs a PEM file with a PRIVATE KEY block",
            ],
        ),
        (
            "data_dir: $DIR/m.yaml\n",
            &["1:11: data_dir: m.yaml is a file; allowed: a directory"],
        ),
    ]);
}

#[test]
fn conflicting_keys_are_rejected() {
    let tls = "cert_file: $DIR/cert.pem\n    key_file: $DIR/key.pem";
    assert_rejected(&[
        (
            "admin:\n  tls: true\n",
            &["2:8: admin.tls: requires a certificate in nats.tls"],
        ),
        (
            "nats:\n  allow_non_tls: true\n",
            &["2:18: nats.allow_non_tls: requires nats.tls"],
        ),
        (
            &format!("nats:\n  tls:\n    {tls}\n    verify: true\n"),
            &["5:13: nats.tls.verify: requires CA certificates in nats.tls.ca_file"],
        ),
        (
            &format!("nats:\n  tls:\n    {tls}\n    verify_and_map: true\n"),
            &["5:21: nats.tls.verify_and_map: requires CA certificates in nats.tls.ca_file"],
        ),
        (
            "nats: {max_payload: 8MiB}\nlimits: {max_pending: 4MiB}\n",
            &["1:21: nats.max_payload: 8MiB must not exceed limits.max_pending (4MiB)"],
        ),
        (
            "nats: {lame_duck_duration: 5s}\n",
            &["1:28: nats.lame_duck_duration: 5s must be at least nats.lame_duck_grace (10s)"],
        ),
    ]);
}

#[test]
fn invalid_users_and_accounts_are_rejected() {
    assert_rejected(&[
        (
            "auth:\n  users:\n    - name: a\n",
            &["3:7: auth.users[0].password: missing; user \"a\" needs a password or certificate: true"],
        ),
        (
            "auth:\n  users:\n    - password: a\n",
            &["3:7: auth.users[0].name: missing; every user needs a name or an nkey"],
        ),
        (
            "auth:\n  users:\n    - {name: a, password: b, certificate: true}\n",
            &["3:27: auth.users[0].password: password, nkey and certificate are mutually exclusive"],
        ),
        (
            "auth:\n  users:\n    - nkey: UBFHG6FUD2UU4SDFVAFUL5LDFO2XM4WYM76UNXTPJYJK7EEMYRBHT2VE\n",
            &[
                "3:13: auth.users[0].nkey: \"UBFHG6FUD2UU4SDFVAFUL5LDFO2XM4WYM76UNXTPJYJK7EEMYRBHT2VE\" is not the \
             public nkey of a user (U and 55 more characters); allowed: the public nkey of a user (U and 55 more \
             characters), or null",
            ],
        ),
        (
            "auth:\n  users:\n    - nkey: UABC\n",
            &[
                "3:13: auth.users[0].nkey: \"UABC\" is not the public nkey of a user (U and 55 more characters); \
             allowed: the public nkey of a user (U and 55 more characters), or null",
            ],
        ),
        (
            &format!("auth:\n  users:\n    - name: a\n      nkey: {USER_NKEY}\n"),
            &["3:13: auth.users[0].name: cannot be combined with nkey"],
        ),
        (
            "auth:\n  users:\n    - {name: a, password: x}\n    - {name: a, password: y}\n",
            &["4:14: auth.users[1].name: \"a\" is already defined; users must be unique"],
        ),
        (
            "auth:\n  users:\n    - {name: a, password: x, account: B}\n",
            &["3:39: auth.users[0].account: unknown account \"B\"; allowed: a name from auth.accounts"],
        ),
        (
            "auth:\n  accounts:\n    - max_connections: 1\n",
            &["3:7: auth.accounts[0].name: missing; every account needs a name"],
        ),
        (
            "auth:\n  accounts: [{name: A}, {name: A}]\n",
            &["2:32: auth.accounts[1].name: \"A\" is already defined; names must be unique"],
        ),
        (
            "auth:\n  accounts: [{name: $G}]\n",
            &["2:21: auth.accounts[0].name: \"$G\" is a reserved account name"],
        ),
        (
            "auth: {token: t, users: [{name: a, password: b}]}\n",
            &["1:15: auth.token: cannot be combined with auth.users or auth.users_file"],
        ),
        (
            "auth: {token: t, users_file: /dev/null}\n",
            &["1:15: auth.token: cannot be combined with auth.users or auth.users_file"],
        ),
        (
            "auth: {users_file: $DIR/none.txt}\n",
            &["1:20: auth.users_file: cannot read none.txt: No such file or directory (os error 2)"],
        ),
        (
            "auth: {roles: [{permissions: {}}]}\n",
            &["1:16: auth.roles[0].name: missing; every role needs a name"],
        ),
        (
            "auth: {roles: [{name: r}, {name: r}]}\n",
            &["1:34: auth.roles[1].name: \"r\" is already defined; names must be unique"],
        ),
        (
            "auth: {users: [{name: a, password: 'SCRAM-SHA-256$4096:s3cret'}]}\n",
            &[
                "1:36: auth.users[0].password: malformed SCRAM credential: not of the form \
             SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey",
            ],
        ),
        (
            "auth: {no_auth_user: ghost}\n",
            &["1:22: auth.no_auth_user: unknown user \"ghost\"; allowed: a name or nkey from auth.users"],
        ),
        (
            "nats: {websocket: {no_auth_user: ghost}}\n",
            &[
                "1:34: nats.websocket.no_auth_user: unknown user \"ghost\"; allowed: a name or nkey from auth.users",
            ],
        ),
        (
            "auth: {system_account: SYS}\n",
            &["1:24: auth.system_account: unknown account \"SYS\"; allowed: a name from auth.accounts"],
        ),
        (
            "auth: {users: [{name: a, password: b, allowed_connection_types: [TELNET]}]}\n",
            &[
                "1:66: auth.users[0].allowed_connection_types: \"TELNET\" is not one of STANDARD, WEBSOCKET, LEAFNODE, \
             LEAFNODE_WS, MQTT, MQTT_WS, STOMP, STOMP_WS, AMQP, KAFKA, HTTP, REST, REGISTRY, CONSOLE, MANAGEMENT, IN_PROCESS; allowed: a list, each one of STANDARD, WEBSOCKET, LEAFNODE, \
             LEAFNODE_WS, MQTT, MQTT_WS, STOMP, STOMP_WS, AMQP, KAFKA, HTTP, REST, REGISTRY, CONSOLE, MANAGEMENT, IN_PROCESS, or null",
            ],
        ),
        (
            "auth: {users: [{name: a, password: b, permissions: {publish: {allow: [a..b]}}}]}\n",
            &[
                "1:71: auth.users[0].permissions.publish.allow: \"a..b\" is not a subject such as orders.*.new or orders.>; \
             allowed: a list, each a subject such as orders.*.new or orders.>, or null",
            ],
        ),
        (
            "auth: {users: [{name: a, password: b, permissions: {publish: {deny: [a q]}}}]}\n",
            &[
                "1:70: auth.users[0].permissions.publish.deny: \"a q\" is not a subject such as orders.*.new or orders.>; \
             allowed: a list, each a subject such as orders.*.new or orders.>",
            ],
        ),
    ]);
}

#[test]
fn invalid_bridges_are_rejected() {
    let bridge =
        |keys: &str| format!("bridges: [{{name: b, address: h, topics: [{{filter: a}}], {keys}}}]\n");
    assert_rejected(&[
        (
            "bridges: [{address: h}]\n",
            &["1:11: bridges[0].name: missing; every bridge needs a name"],
        ),
        (
            "bridges: [{name: b}]\n",
            &["1:11: bridges[0].address: missing; allowed: HOST or HOST:PORT"],
        ),
        (
            "bridges: [{name: b, address: h}]\n",
            &["1:11: bridges[0].topics: missing; every bridge needs at least one topic"],
        ),
        (
            "bridges: [{name: b, address: h, topics: [{qos: 1}]}]\n",
            &["1:42: bridges[0].topics[0].filter: missing; allowed: a topic filter, # for all"],
        ),
        (
            "bridges: [{name: b, address: h, topics: [{filter: a#, direction: up}]}]\n",
            &[
                "1:51: bridges[0].topics[0].filter: \"a#\" is not a topic filter such as sensors/+/temperature or sensors/#; \
                 allowed: a topic filter such as sensors/+/temperature or sensors/#",
                "1:66: bridges[0].topics[0].direction: \"up\" is not a valid choice; allowed: in, out, both",
            ],
        ),
        (
            &bridge("account: A"),
            &["1:65: bridges[0].account: unknown account \"A\"; allowed: a name from auth.accounts, or $G"],
        ),
        (
            &bridge("password: a, password_file: b"),
            &[
                "1:66: bridges[0].password: password, password_file and password_variable are mutually exclusive",
            ],
        ),
        (
            &bridge("password_file: $DIR/no"),
            &["1:71: bridges[0].password_file: cannot read no: No such file or directory (os error 2)"],
        ),
        (
            &bridge("password_variable: NOT_THERE"),
            &["1:75: bridges[0].password_variable: no password found in variable NOT_THERE"],
        ),
        (
            &bridge("tls: {ca_file: $DIR/key.pem}"),
            &["1:71: bridges[0].tls.ca_file: no PEM-encoded certificate authority found in 'key.pem'"],
        ),
        (
            &bridge("tls: {cert_file: $DIR/cert.pem}"),
            &["1:73: bridges[0].tls.cert_file: also requires key_file"],
        ),
    ]);
}

#[test]
fn problems_are_listed_in_file_order() {
    assert_rejected(&[(
        "nats:\n  port: x\n  max_payload: 1\nlog:\n  leve: info\n",
        &[
            "2:9: nats.port: \"x\" is not a port; allowed: 1 to 65535, 0 for any free port, or off",
            "3:16: nats.max_payload: \"1\" has no unit; allowed: 1B to 64MiB",
            "5:3: log.leve: unknown key; did you mean \"level\"?",
        ],
    )]);
    let many: String = (0..30).map(|n| format!("zzzzzzzz{n}: 1\n")).collect();
    let lines = load(&many).unwrap_err();
    assert_eq!(lines.len(), 21);
    assert_eq!(lines[20], "and 10 more problems");
}
