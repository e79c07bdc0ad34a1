//! The rules of YAML, sizes and durations that resources, fixtures and the configuration share.

use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::process::Timed as _;

use super::{Cli, start};

const APPLY: &str = "apply --url http://127.0.0.1:0 -f";
const FIXTURES: &str = "fixtures check";
const CONFIG: &str = "serve --print-config --config";

/// Runs a command with a file as its last argument, expects an exit code and some text, and returns all output.
fn expect(command: &str, file: &str, code: i32, text: &str) -> Result<String> {
    let directory = tempfile::tempdir()?;
    std::fs::write(directory.path().join("a.yaml"), file)?;
    let output = Command::new(binaries::broker()?.canonicalize()?)
        .args(command.split(' '))
        .arg("a.yaml")
        .current_dir(&directory)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .timed_spawn()?
        .wait_with_output()?;
    let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(
        output.status.code() == Some(code) && printed.contains(text),
        "{command} {file:.200}\nexpected {code} and {text:?}, but got {}: {printed:.500}",
        output.status
    );
    Ok(printed)
}

#[test]
fn rules_that_would_restrict_nothing_are_refused() -> Result<()> {
    for (rules, cause) in [
        ("deny: a, b", "does not make a list"),
        ("deny: 'a,b'", "does not make a list"),
        ("deny:\n        a\n        b", "does not make a list"),
        ("deny:\n        - a, b", "an item has a comma"),
        ("deny:\n        -a", "a space after the dash"),
        ("deny: >", "put quotes"),
        ("deny: #", "deny: the value is empty"),
        ("deny: [~]", "null"),
        ("allow:\n      # - a", "allow: the value is empty"),
    ] {
        for side in ["subscribe", "groups"] {
            let roles = format!("roles:\n- name: r\n  permissions:\n    {side}:\n      {rules}\n");
            expect(APPLY, &roles, 78, cause)?;
            expect(
                CONFIG,
                &format!("auth:\n  {}", roles.replace('\n', "\n  ")),
                78,
                cause,
            )?;
        }
    }
    Ok(())
}

#[test]
fn a_value_that_yaml_reads_as_nothing_is_refused() -> Result<()> {
    for (file, cause) in [
        (
            "bindings:\n- exchange: amq.topic\n  queue: q\n  key: #\n",
            "key: the value is empty",
        ),
        (
            "topics:\n- name: t\n  config:\n    mainstem.from: >\n",
            "put quotes",
        ),
        ("topics: [{name: t, config: {mainstem.from: null}}]", "found null"),
        (
            "topics: [{name: t, config: {mainstem.from: a, b}}]",
            "config.b: the value is empty",
        ),
        (
            "queues: [{name: q, arguments: {x-dead-letter-exchange: }}]",
            "exchange: the value is empty",
        ),
    ] {
        expect(APPLY, file, 78, cause)?;
        expect(FIXTURES, file, 78, cause)?;
    }
    expect(
        FIXTURES,
        "messages:\n- nats: a\n  body:\n    color: #fff\n",
        78,
        "color: the value is empty",
    )?;
    expect(CONFIG, "server_name: #1\n", 78, "server_name: the value is empty")?;
    Ok(())
}

#[test]
fn errors_do_not_quote_a_password_file() -> Result<()> {
    for command in [APPLY, FIXTURES, CONFIG] {
        for file in [
            "s3cret",
            "s3cret:",
            "s3cret: s3cret",
            "{s3cret}",
            "[s3cret]",
            "\u{201c}s3cret: a",
            "{s3cret, s3cret}",
            "streams: s3cret",
        ] {
            let printed = expect(command, file, 78, "a.yaml:1:")?;
            ensure!(!printed.contains("s3cret"), "{command} {file}: {printed}");
        }
    }
    for password in [
        "password:s3cret",
        "password: a,s3cret",
        "password: \u{201c}s3cret\u{201d}",
    ] {
        let users = format!("users: [{{name: a, {password}}}]");
        let printed = expect(APPLY, &users, 78, "users[0]")?
            + &expect(CONFIG, &format!("auth: {{{users}}}"), 78, "users[0]")?;
        ensure!(!printed.contains("s3cret"), "{printed}");
    }
    Ok(())
}

#[test]
fn aliases_of_a_long_text_are_refused() -> Result<()> {
    let file = format!("x-a: &a {}\nx-b: [{}]", "a".repeat(300_000), "*a, ".repeat(200));
    for command in [APPLY, FIXTURES, CONFIG] {
        expect(command, &file, 78, "aliases repeat too much")?;
    }
    Ok(())
}

#[test]
fn the_configuration_takes_merge_keys_and_all_units() -> Result<()> {
    let plain = "server_name: 😀\nnats: {write_deadline: 90s, no_advertise: true}\nstreams: {max_store: 5000GB}\ncluster: {tags: [a]}";
    let short = r#"
x-slow: &slow {write_deadline: 1m30s, no_advertise: false}
server_name: "\ud83d\ude00"
nats: {<<: *slow, no_advertise: yes}
streams: {max_store: 5TB}
cluster: {tags: a}
mqtt:
"#;
    assert_eq!(expect(CONFIG, short, 0, "")?, expect(CONFIG, plain, 0, "")?);
    Ok(())
}

#[test]
fn resources_take_merge_keys_and_all_units() -> Result<()> {
    let server = start("")?;
    let cli = Cli::new(&server)?;
    let short = r#"
x-limits: &limits {max_age: 1d12h, max_message_bytes: 1.5KiB}
streams:
  - {<<: *limits, name: A, subjects: a, description: "\ud83d\ude00"}
queues:
  - {name: q, arguments: {x-message-ttl: 1h30m, x-dead-letter-exchange: null}}
topics:
  - name: t
    config:
buckets:
"#;
    expect(FIXTURES, &short.replace("buckets:", ""), 0, "ok")?;
    cli.apply(short, "--timeout 1m30s")?;
    let plain = "
streams: [{name: A, subjects: [a], description: 😀, max_age: 36h, max_message_bytes: 1536B}]
queues: [{name: q, arguments: {x-message-ttl: 5400000}}]
topics: [{name: t}]";
    cli.expect(plain, "--check", 0, "3 unchanged").map(drop)
}
