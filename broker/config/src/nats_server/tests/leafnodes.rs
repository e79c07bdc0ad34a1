//! Tests of the `leafnodes` block in nats-server's format.

use mainstem_core::config::Credential;

use super::{config_error, options};

#[test]
fn the_port_its_users_and_remotes_are_read() {
    let options = options(
        r#"
        accounts { A {} }
        leaf {
            listen: "127.0.0.1:-1", leafnode_advertise: "hub:1", reconnect_delay: "250ms", compression: off
            authorization { username: edge, pass: pw, account: A, timeout: 0.5 }
            remotes: [
                {url: "leafs://a:b@hub", local: A, deny_import: "x.>", first_info_timeout: "9s", tls {first: true}}
                {urls: ["nats://c:d@hub:7422"], account: A, creds: "/a.creds", disabled: true}
            ]
        }"#,
        &[],
    );
    assert_eq!(options.warnings, [""; 0]);
    let leaf = options.leaf;
    assert_eq!(leaf.listen.unwrap().port, 0);
    assert_eq!((leaf.reconnect_ms, leaf.auth_timeout_ms), (250, 500));
    assert_eq!(leaf.users[0].credential, Credential::Password("pw".into()));
    assert_eq!([&leaf.users[0].account, &leaf.account], ["A", "A"]);
    let [first, second] = &leaf.remotes[..] else {
        panic!("{:?}", leaf.remotes)
    };
    assert_eq!(
        (first.connect_timeout_ms, &*first.deny_imports[0]),
        (9_000, "x.>")
    );
    assert!(first.tls.as_ref().unwrap().handshake_first && second.is_disabled);
    assert_eq!(
        [first.display_name(), second.display_name()],
        ["hub:7422", "hub:7422#2"]
    );
}

#[test]
fn mistakes_have_a_position_and_show_no_secret() {
    for (block, expected) in [
        ("port: 1, authorization {account: B}", "cannot find local account"),
        ("port: 1, authorization {proxy_required: true}", "trusted proxy"),
        ("remotes: [{url: h, account: B}]", "cannot find local account"),
        ("remotes: [{urls: [h, \"ws://h\"]}]", "cannot mix"),
        ("authorization {password: tulip}", "requires a user name"),
        (
            "authorization {user: a, users: [{user: b}]}",
            "a single user/pass",
        ),
        ("authorization {users: [{user: a}, {user: a}]}", "duplicate user"),
        ("authorization {nkey: tulip}", "Not a valid public nkey"),
        ("remotes: [{url: \"nats://a:tulip@h:x\"}]", "the port must be"),
        ("remotes: [{url: h, nkey: tulip}]", "not a valid seed"),
        (
            "remotes: [{url: \"a:tulip@h\"}, {url: \"a:tulip@h\"}]",
            "duplicate remote",
        ),
        ("remotes: [{url: h, foo: 1}]", "unknown field"),
    ] {
        let found = config_error(&format!("leafnodes {{ {block} }}"));
        assert!(
            found.starts_with("c.conf:1:") && found.contains(expected),
            "{found}"
        );
        assert!(!found.contains("tulip"), "{found}");
    }
}
