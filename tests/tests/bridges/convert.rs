//! `mainstem bridge convert`.

use std::process::Command;

use anyhow::Result;
use mainstem_tests::binaries;
use mainstem_tests::mqtt::Publish;
use mainstem_tests::process::Timed as _;

use crate::bridges::peer::{Mosquitto, assert_forwarded, send, start_connected, subscriber};

/// Runs the converter on a mosquitto configuration. Returns its exit code, stdout and stderr.
fn convert(config: &str) -> Result<(Option<i32>, String, String)> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, config)?;
    let output = Command::new(binaries::broker()?)
        .args(["bridge", "convert"])
        .arg(file.path())
        .timed_output()?;
    Ok((
        output.status.code(),
        String::from_utf8(output.stdout)?,
        String::from_utf8(output.stderr)?,
    ))
}

#[tokio::test]
async fn a_converted_bridge_runs() -> Result<()> {
    let mosquitto = Mosquitto::start()?;
    let (code, yaml, _) = convert(&format!(
        "persistence true\r\nconnection hub\r\n address {}\nremote_clientid site\nremote_username u\nremote_password a \"b\" #c\n\
         keepalive_interval 30\nbridge_max_packet_size 5000\ntry_private true\ncleansession false\nstart_type once\n\
         bridge_outgoing_retain true\nbridge_session_expiry_interval 60\n\
         topic a/#\ntopic \"b c\" in 1 # comment\ntopic \"\" out 1 x/total y/total\ntopic # out 2 \"\" site/\n",
        mosquitto.address()
    ))?;
    assert_eq!(code, Some(0));
    assert!(
        yaml.contains(r#"password: "a \"b\" #c""#) && yaml.contains("connection/site/state"),
        "{yaml}"
    );
    let broker = start_connected(&yaml).await?;
    assert_forwarded(mosquitto.address(), "b c", broker.address()?).await?;
    for (local, remote) in [("a/1", "a/1"), ("x/total", "y/total"), ("z", "site/z")] {
        let mut reader = subscriber(mosquitto.address(), remote).await?;
        send(broker.address()?, [Publish::new(local, "m").qos(1)]).await?;
        reader.receive_and_ack().await?;
    }
    Ok(())
}

#[test]
fn unsupported_options_are_named_without_their_values() -> Result<()> {
    let lines = [
        "addresses ::1:8883 b",
        "bridge_psk s3cret",
        "bridge_insecure true",
        "start_type lazy",
        "bridge_alpn x",
        "include_dir d",
    ];
    let (code, yaml, warnings) = convert(&format!("connection c\ntopic a\n{}", lines.join("\n")))?;
    for (number, line) in (3..).zip(lines) {
        let option = line.split(' ').next().unwrap_or_default();
        assert!(warnings.contains(&format!(":{number}: {option}: ")), "{warnings}");
    }
    assert!(code == Some(0) && !warnings.contains("s3cret"), "{warnings}");
    assert!(yaml.contains("tls: {}") && yaml.contains("[::1]:8883"), "{yaml}");
    Ok(())
}

#[test]
fn an_invalid_file_prints_no_configuration() -> Result<()> {
    for (config, expected) in [
        ("", "no connection block"),
        ("connection c\ntopic a", "has no address"),
        ("connection c\ntopic a up", ":2: topic: the direction"),
        ("connection c\nconnection c", "already defined"),
    ] {
        let (code, yaml, error) = convert(config)?;
        assert!(
            code == Some(78) && yaml.is_empty() && error.contains(expected),
            "{error}"
        );
    }
    Ok(())
}
