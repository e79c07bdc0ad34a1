//! Users, password hashes and ACLs from mosquitto.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::mqtt::{Login, Publish, address};
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::{Launch, Signal};

/// Written by mosquitto_passwd for the password `tulip`.
const PASSWORD_HASH: &str = "$7$101$kBS4g031meKYpScD$zI4Omx2C88Y8lJmwgSwXx6+N5tEHVWxLUBoWKf6fmTjkSZ8GNWgsGp1aLTd31Vb+WfZqtbViAKd4ybbQWTkGvg==";
const ACL: &str = "topic open\npattern devices/%u/#\n\nuser admin\ntopic #\ntopic deny secret/#\n";
const NOT_AUTHORIZED: u8 = 0x87;

fn run_mainstem(directory: &Path, arguments: &str) -> Result<Output> {
    let mut command = Command::new(fs::canonicalize(binaries::broker()?)?);
    Ok(command
        .args(arguments.split(' '))
        .current_dir(directory)
        .timed_output()?)
}

fn import_mosquitto_users(directory: &Path) -> Result<Output> {
    fs::write(
        directory.join("passwd"),
        format!("admin:{PASSWORD_HASH}\r\nmeter:{PASSWORD_HASH}\r\n"),
    )?;
    fs::write(directory.join("acl"), ACL)?;
    run_mainstem(
        directory,
        "user import passwd --acl acl --allow-anonymous --file users.txt",
    )
}

#[tokio::test]
async fn imported_users_keep_their_passwords_and_rights() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let output = import_mosquitto_users(directory.path())?;
    ensure!(output.status.success(), "{output:?}");
    assert_eq!(
        import_mosquitto_users(directory.path())?,
        output,
        "an import can be repeated"
    );
    let launch = Launch::serve(&binaries::broker()?, &String::from_utf8(output.stdout)?)?;
    let server = launch.args(["--mqtt-port", "0"]).start()?;
    let mqtt = address(&server)?;
    assert_eq!(
        Login::v5("c")
            .user("meter", PASSWORD_HASH)
            .expect_refusal(mqtt)
            .await?,
        0x86
    );
    for (login, allowed, denied) in [
        (
            Login::v5("a").user("admin", "tulip"),
            "any/topic",
            ["secret", "$KV/bucket/key"],
        ),
        (
            Login::v5("b").user("meter", "tulip"),
            "devices/meter",
            ["devices/admin", "open"],
        ),
        (
            Login::v5("c"),
            "open",
            ["devices/mosquitto-anonymous", "any/topic"],
        ),
    ] {
        let mut client = login.connect(mqtt).await?;
        ensure!(
            client.publish(&Publish::new(allowed, "").qos(1)).await? < 0x80,
            "{allowed}"
        );
        for topic in denied {
            assert_eq!(
                client.publish(&Publish::new(topic, "").qos(1)).await?,
                NOT_AUTHORIZED,
                "{topic}"
            );
        }
    }
    Ok(())
}

#[test]
fn an_import_does_not_replace_other_users() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("users.txt");
    fs::write(&file, "admin secret\n")?;
    let output = import_mosquitto_users(directory.path())?;
    ensure!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
    assert_eq!(fs::read_to_string(file)?, "admin secret\n");
    Ok(())
}

#[tokio::test]
async fn a_filter_in_a_deny_list_is_enforced_and_reported() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let users = directory.path().join("users.txt");
    fs::write(&users, "u p role=r\n")?;
    let role = "{name: r, permissions: {publish: {deny: ['secret/#']}}}";
    let yaml = format!("auth:\n  users_file: {}\n  roles: [{role}]\n", users.display());
    fs::write(directory.path().join("m.yaml"), &yaml)?;
    let checked = run_mainstem(directory.path(), "serve --config m.yaml --check-config")?;
    ensure!(checked.status.success() && String::from_utf8(checked.stderr)?.contains("warning: m.yaml:3:"));

    let server = Launch::serve(&binaries::broker()?, &yaml)?
        .args(["--mqtt-port", "0"])
        .start()?;
    server.signal(Signal::HUP)?;
    server.await_log("Reloaded server configuration")?;
    assert_eq!(
        server
            .log()
            .matches("\"secret/#\" looks like a topic filter")
            .count(),
        2
    );
    let mut client = Login::v5("c").user("u", "p").connect(address(&server)?).await?;
    assert_eq!(
        client.publish(&Publish::new("secret/door", "").qos(1)).await?,
        NOT_AUTHORIZED
    );
    Ok(())
}
