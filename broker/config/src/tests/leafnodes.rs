//! Tests of the `leafnodes` configuration section.

use mainstem_core::config::Credential;

use super::{load, load_with};
use crate::{Setting, Sources, effective_yaml};

fn errors(leafnodes: &str) -> String {
    load(&format!("leafnodes: {leafnodes}\n")).unwrap_err().join("\n")
}

#[test]
fn users_and_remotes_are_read_and_printed_back() {
    let seed = nats_jwt::KeyPair::new_user().seed().unwrap();
    let options = load(&format!(
        "
auth: {{accounts: [{{name: A}}]}}
leafnodes:
  port: 7422
  users: [{{name: edge, password: pw, account: A}}]
  remotes:
    - {{urls: ['wss://a%40b:p%3Aw@hub/edge', 'ws://token@[::1]:81'], account: A, deny_imports: [a.>]}}
    - {{urls: [hub], nkey_seed: {seed}, disabled: true, tls: {{handshake_first: true}}}}
"
    ))
    .unwrap();
    let leaf = &options.leaf;
    assert_eq!(leaf.listen.as_ref().unwrap().host, "");
    assert_eq!(leaf.users[0].credential, Credential::Password("pw".into()));
    assert_eq!(leaf.remotes[0].urls[0].password.as_ref().unwrap().0, "p:w");
    assert_eq!(leaf.remotes[1].display_name(), "hub:7422");
    assert_eq!(&load(&effective_yaml(&options)).unwrap().leaf, leaf);
}

#[test]
fn a_flag_reopens_the_port_on_the_host_of_the_file() {
    let file = "leafnodes: {port: off, host: 127.0.0.1}\n";
    assert_eq!(load(file).unwrap().leaf.listen, None);
    let sources = Sources {
        flags: vec![Setting {
            flag: "--leafnodes-port".into(),
            key: "leafnodes.port".into(),
            text: "7".into(),
        }],
        ..Sources::default()
    };
    let listen = load_with(file, sources).unwrap().leaf.listen.unwrap();
    assert_eq!((listen.host.as_str(), listen.port), ("127.0.0.1", 7));
}

#[test]
fn mistakes_have_a_position_and_show_no_secret() {
    for (leafnodes, expected) in [
        (
            "{port: 4222}",
            "leafnodes.port: 4222 is already used by nats.port",
        ),
        ("{tls: {plaintext_port: 1}}", "plaintext_port: unknown key"),
        ("{port: 1, tls: {verify: true}}", "cert_file: missing"),
        ("{account: B}", "unknown account \"B\""),
        ("{users: [{name: a}]}", "users[0].name: a user needs"),
        (
            "{users: [{name: a, certificate: true}]}",
            "requires leafnodes.tls",
        ),
        ("{remotes: [{account: $G}]}", "needs at least one URL"),
        (
            "{remotes: [{urls: ['http://a:tulip@h']}]}",
            "***@h\" is not a nats-leaf",
        ),
        ("{remotes: [{urls: ['ws://a:tulip@h', h]}]}", "cannot mix"),
        ("{remotes: [{urls: [h]}, {urls: ['a:tulip@h']}]}", "another name"),
        ("{remotes: [{urls: [h], account: B}]}", "unknown account \"B\""),
        ("{remotes: [{urls: [h], password: tulip}]}", "needs a user"),
        ("{remotes: [{urls: [h], nkey_seed: SUtulip}]}", "not the seed"),
        ("{remotes: [{urls: [h], credentials_file: no}]}", "cannot read"),
        (
            "{remotes: [{urls: [h], tls: {cert_file: c}}]}",
            "requires key_file",
        ),
        ("{remotes: [{urls: [h], deny_exports: ['>.a']}]}", "not a subject"),
    ] {
        let found = errors(leafnodes);
        assert!(
            found.starts_with("m.yaml:1:") && found.contains(expected),
            "{found}"
        );
        assert!(!found.contains("tulip"), "{found}");
    }
}
