//! The users file: `mainstem user` edits it, and SIGHUP reloads it.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::mqtt::scram::Scram;
use mainstem_tests::mqtt::{Login, Publish, Version, Wire, address};
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::{Launch, Signal};
use mainstem_tests::wire;

const CONFIG_YAML: &str = r#"
auth:
  users_file: users.txt
  roles:
    - name: device
      permissions:
        publish: { allow: ["devices.%u.>"] }
        subscribe: { allow: ["orders.%c"] }
"#;

/// Runs `mainstem user` in `dir`, with `password` on standard input.
fn run_user_command(dir: &Path, arguments: &[&str], password: &str) -> Result<()> {
    let mut child = Command::new(std::fs::canonicalize(binaries::broker()?)?)
        .args(["user", "--file", "users.txt"])
        .args(arguments)
        .current_dir(dir)
        .stdin(Stdio::piped())
        .timed_spawn()?;
    let mut input = child.stdin.take().context("no standard input")?;
    writeln!(input, "{password}")?;
    drop(input);
    ensure!(child.wait()?.success(), "mainstem user {arguments:?}");
    Ok(())
}

#[tokio::test]
async fn reload_applies_added_changed_and_removed_users() -> Result<()> {
    let launch = Launch::serve(&binaries::broker()?, CONFIG_YAML)?.args(["--mqtt-port", "0"]);
    let dir = launch.dir().to_owned();
    run_user_command(&dir, &["set", "d1", "--role", "device"], "secret")?;
    run_user_command(&dir, &["set", "gone"], "secret")?;
    let server = launch.start()?;
    let mqtt = address(&server)?;
    let device = Login::v5("c1").user("d1", "secret");
    let mut first = device.connect(mqtt).await?;
    assert_eq!(
        first.publish(&Publish::new("devices/d2/a", "").qos(1)).await?,
        0x87
    );
    ensure!(first.publish(&Publish::new("devices/d1/a", "").qos(1)).await? != 0x87);
    assert_eq!(first.subscribe("orders/c1", 0).await?, 0);
    let mut leaving = Login::v5("c2").user("gone", "secret").connect(mqtt).await?;
    wire::Wire::login(server.nats_address()?, r#""user":"gone","pass":"secret""#).await?;

    // An invalid line is logged with its position, and the reload has no effect.
    let file = dir.join("users.txt");
    let contents = std::fs::read_to_string(&file)?;
    std::fs::write(&file, format!("{contents}d2\n"))?;
    server.signal(Signal::HUP)?;
    server.await_log("users.txt:3:1: the user has no password")?;
    device.clone().connect(mqtt).await?;

    run_user_command(&dir, &["rm", "gone"], "")?;
    run_user_command(&dir, &["set", "d2"], "other")?;
    run_user_command(&dir, &["set", "d1"], "newer")?;
    server.signal(Signal::HUP)?;
    server.await_log("Reloaded server configuration")?;
    assert_eq!(leaving.await_close().await?, Some(0x87));
    assert_eq!(device.expect_refusal(mqtt).await?, 0x86);
    let d2 = Scram::new("d2", "other");
    let mut wire = Wire::open(mqtt, Version::V5).await?;
    wire.send(d2.login("c2").encode()).await?;
    d2.respond(&mut wire).await?;
    // Changing the password keeps the user's role.
    let mut first = Login::v5("c1").user("d1", "newer").connect(mqtt).await?;
    assert_eq!(
        first.publish(&Publish::new("devices/d2/a", "").qos(1)).await?,
        0x87
    );
    Ok(())
}

#[tokio::test]
async fn an_empty_users_file_rejects_anonymous_clients() -> Result<()> {
    let launch = Launch::serve(&binaries::broker()?, CONFIG_YAML)?.args(["--mqtt-port", "0"]);
    std::fs::write(launch.dir().join("users.txt"), "# nobody yet\n")?;
    let server = launch.start()?;
    assert_eq!(Login::v5("c").expect_refusal(address(&server)?).await?, 0x86);
    Ok(())
}
