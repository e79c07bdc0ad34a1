//! Output of the client commands for binary data and control characters.

use anyhow::{Result, ensure};
use mainstem_tests::kafka;
use mainstem_tests::protocols::{Client, Kafka, Message};
use mainstem_tests::wire::Wire;
use serde_json::{Value, json};

use crate::management::commands::{run, run_json, run_ok};
use crate::management::support::endpoint;

#[test]
fn json_keeps_the_binary_headers_of_a_record() -> Result<()> {
    let server = kafka::start("")?;
    run_ok(&server, "topic create events")?;
    let mut message = Message::new("x");
    message.headers.push(("trace".into(), b"\xff\x01".into()));
    Kafka::connect(&endpoint(&server, "app")?)?.send("events", &message)?;
    let record = run_json(&server, "topic consume events --no-follow")?;
    assert_eq!(record["headers"]["trace"], json!(["\u{fffd}\u{1}"]));
    assert_eq!(record["headers_base64"]["trace"], json!(["/wE="]));
    Ok(())
}

#[tokio::test]
async fn json_keeps_the_binary_data_of_streams_queues_and_buckets() -> Result<()> {
    let server = kafka::start("")?;
    for line in ["stream create S", "queue declare q", "kv create b"] {
        run_ok(&server, line)?;
    }
    let mut nats = Wire::login(server.nats_address()?, r#""headers":true"#).await?;
    nats.send("SUB reply 1\r\n").await?;
    for subject in ["S", "$QUEUE.q", "$KV.b.k"] {
        let value: &[u8] = if subject == "$KV.b.k" { b"ok" } else { b"\xff\x01" };
        for value in [b"ok", value, b"ok"] {
            let head = format!("HPUB {subject} reply 19 20\r\nNATS/1.0\r\nt: ");
            nats.send([head.as_bytes(), value, b"\r\n\r\n\xfe\r\n"].concat())
                .await?;
            nats.message().await?;
        }
    }
    for line in ["stream tail S --no-follow --json", "queue get q -n 9 --json"] {
        let messages: Vec<Value> = run_ok(&server, line)?
            .lines()
            .map(serde_json::from_str)
            .collect::<Result<_, _>>()?;
        let binary: Value = messages
            .iter()
            .map(|message| message["headers_base64"].clone())
            .collect();
        assert_eq!(binary, json!([null, {"t": ["/wE="]}, null]), "{line}");
        assert_eq!(messages[0]["headers"], json!({"t": ["ok"]}), "{line}");
        assert_eq!(messages[0]["payload"], "\u{fffd}", "{line}");
        assert_eq!(messages[0]["payload_base64"], "/g==", "{line}");
    }
    assert_eq!(run_json(&server, "kv get b k")?["value_base64"], "/g==");
    assert_eq!(run(&server, "kv get b k")?.stdout, b"\xfe");
    Ok(())
}

#[test]
fn stream_and_kv_commands_escape_control_characters() -> Result<()> {
    // JSON encoding escapes ESC, but not the C1 control or the bidi override.
    const CONTROLS: &str = "\u{1b}\u{9b}\u{202e}";
    let server = kafka::start("")?;
    run_ok(&server, "kv create b")?;
    run_ok(&server, &format!("kv put b k {CONTROLS}"))?;
    run_ok(&server, &format!("pub $KV.b.{CONTROLS} value --request"))?;
    for line in [
        "stream create S@ --subjects s@",
        "pub s@ @ --request",
        "stream ls",
        "stream ls --names",
        "stream ls --json",
        "stream info S@",
        "stream tail S@ --no-follow",
        "stream tail S@ --no-follow --json",
        "stream purge S@",
        "stream purge S@ --force",
        "stream rm S@ --force",
        "kv ls b",
        "kv history b k",
        "kv watch b --no-follow",
        "kv get b k --json",
        "kv get @ k",
    ] {
        let output = run(&server, &line.replace('@', CONTROLS))?;
        let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(
            printed.contains("202e") && !printed.contains(|c| CONTROLS.contains(c)),
            "{line}: {printed:?}"
        );
    }
    Ok(())
}
