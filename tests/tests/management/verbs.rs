//! Tests the subcommands common to all CLI resources, the `--lines` flag, and the errors of denied commands.

use std::io::{Seek as _, Write as _};
use std::process::Command;

use anyhow::Result;
use mainstem_tests::mqtt::{Broker, Login, Publish};
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::Server;
use mainstem_tests::{binaries, kafka};
use serde_json::{Value, json};

use crate::management::commands::{run_failing, run_json, run_notes, run_ok};

#[test]
fn update_keeps_other_settings_and_purge_keeps_the_resource() -> Result<()> {
    let server = kafka::start("")?;
    for line in [
        "stream create s --subjects a.> --max-msgs 5 --max-bytes 1MiB --allow-rollup",
        "kv create b --history 3",
        "kv put b k v",
        "topic create t --partitions 2 --config retention.ms=7d",
        "topic produce t v",
        "policy create p ^q max-length=1 message-ttl=5 --priority 7",
        "policy update p expires=9000 --unset message-ttl",
    ] {
        run_ok(&server, line)?;
    }
    assert!(run_ok(&server, "topic info t")?.contains("604800000"));
    let mut expected = run_json(&server, "stream info s")?["config"].take();
    for (field, value) in [
        ("max_msgs", -1),
        ("max_age", 1_000_000_000),
        ("duplicate_window", 1_000_000_000),
    ] {
        expected[field] = value.into();
    }
    assert_eq!(
        run_json(&server, "stream update s --max-msgs 0 --max-age 1s --force")?["config"],
        expected
    );
    run_ok(&server, "kv update b --ttl 1h --force")?;
    let bucket = run_ok(&server, "kv info b")?;
    let bucket = Vec::from_iter(bucket.split_whitespace()).join(" ");
    assert!(bucket.contains("History 3 TTL 1h"), "{bucket}");
    assert_eq!(
        run_json(&server, "policy info p")?,
        json!({"name": "p", "pattern": "^q", "apply-to": "queues", "priority": 7, "definition": {"max-length": 1, "expires": 9000}})
    );
    for (line, error) in [
        ("kv purge b", "needs --force"),
        ("topic purge t", "needs --force"),
        ("stream update s", "give a setting"),
        ("stream update t --max-msgs 1", "mainstem topic update t"),
        ("policy create p ^x max-length=2", "exists"),
        ("policy update none max-length=2", "not found"),
    ] {
        let errors = run_failing(&server, line)?;
        assert!(errors.contains(error), "{line}: {errors}");
    }
    for (purge, read) in [
        ("kv purge b -f", "kv ls b"),
        ("topic purge t -f", "topic consume t --no-follow"),
    ] {
        assert_eq!(run_json(&server, purge)?["purged"], 1);
        assert_eq!(run_ok(&server, read)?, "");
    }
    Ok(())
}

#[tokio::test]
async fn mqtt_clients_and_retained_messages_take_the_shared_verbs() -> Result<()> {
    let broker = Broker::start()?;
    let server = &broker.server;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    for topic in ["a", "rm"] {
        client
            .publish(&Publish::new(topic, "v").qos(1).retained())
            .await?;
    }
    assert_eq!(
        run_ok(server, "mqtt retained ls")?,
        run_ok(server, "mqtt retained")?
    );
    assert_eq!(run_json(server, "mqtt retained info rm")?["payload"], "v");
    assert_eq!(run_json(server, "mqtt clients info c")?["state"], "connected");
    for line in [
        "mqtt retained rm a",
        "mqtt retained --delete -f ls",
        "mqtt clients rm c",
    ] {
        run_failing(server, line)?;
    }
    assert_eq!(run_json(server, "mqtt retained rm a -f")?["deleted"], 1);
    assert_eq!(run_json(server, "mqtt retained ls")?[0]["topic"], "rm");
    assert_eq!(run_json(server, "mqtt clients rm c -f")?["kicked"], 1);
    Ok(())
}

/// Runs a command with `--lines` on `input`. Returns whether it succeeded, and its standard error.
fn pipe(server: &Server, line: &str, input: &[u8]) -> Result<(bool, String)> {
    let mut file = tempfile::tempfile()?;
    file.write_all(input)?;
    file.rewind()?;
    let line = format!("{line} --lines --server {}", server.nats_address()?);
    let output = Command::new(binaries::broker()?.canonicalize()?)
        .args(line.split(' '))
        .timed_output_from(file.into())?;
    Ok((output.status.success(), String::from_utf8(output.stderr)?))
}

#[test]
fn piped_lines_become_messages_in_order() -> Result<()> {
    let server = kafka::start("")?;
    let numbers = Vec::from_iter((0..2_100).map(|number| number.to_string()));
    let input = [numbers.join("\r\n").as_bytes(), b"\n\n\xff\0"].concat();
    for (create, send, read) in [
        (
            "topic create t --partitions 16",
            "topic produce t",
            "topic consume t --no-follow",
        ),
        ("queue create q", "queue publish q", "queue get q -n 3000"),
        ("stream create s", "pub s", "stream tail s --seq 1 --no-follow"),
    ] {
        run_ok(&server, create)?;
        let (succeeded, errors) = pipe(&server, send, &input)?;
        assert!(
            succeeded && errors.ends_with(" 2102 messages\n"),
            "{send}: {errors}"
        );
        if send == "pub s" {
            // Publish a final message as a barrier: the stream acknowledges it only after storing all earlier messages.
            assert!(pipe(&server, "pub s --request", b"last")?.0);
        }
        let output = run_ok(&server, &format!("{read} --json"))?;
        let messages: Vec<Value> = output
            .lines()
            .map(serde_json::from_str)
            .collect::<Result<_, _>>()?;
        let payloads = Vec::from_iter(messages.iter().filter_map(|message| message["payload"].as_str()));
        assert_eq!(payloads[..2_100], numbers, "{send}");
        assert_eq!(payloads[2_100], "", "{send}");
        assert_eq!(messages[2_101]["payload_base64"], "/wA=", "{send}");
    }
    Ok(())
}

#[test]
fn a_failed_line_is_named_with_what_was_stored() -> Result<()> {
    let server = kafka::start("")?;
    run_ok(&server, "topic create t --config max.message.bytes=2000")?;
    run_ok(
        &server,
        "queue create q -a x-max-length=1 -a x-overflow=reject-publish",
    )?;
    let with_line_of = |bytes| format!("a\n{}\nb\n", "x".repeat(bytes));
    let later = |count| format!("; the input up to line 3 was sent too, with {count} more confirmed");
    for (line, input, later) in [
        ("topic produce t", with_line_of(3_000), later(1)),
        ("topic produce t", with_line_of(200_000), String::new()),
        ("queue publish q", with_line_of(1), later(0)),
    ] {
        let (succeeded, errors) = pipe(&server, line, input.as_bytes())?;
        assert!(
            !succeeded && errors.starts_with("line 2 failed: "),
            "{line}: {errors}"
        );
        assert!(
            errors.ends_with(&format!("\n1 message stored before it{later}\n")),
            "{line}: {errors}"
        );
    }
    assert_eq!(
        run_ok(&server, "topic consume t --no-follow")?,
        "[0:0] a\n[0:1] b\n[0:2] a\n"
    );
    Ok(())
}

#[test]
fn a_denied_command_names_the_denial_without_waiting() -> Result<()> {
    let server = kafka::start(
        r#"
auth:
  users:
    - {name: admin, password: p}
    - {name: mute, password: p, permissions: {publish: {allow: ["orders.>"]}}}
    - {name: deaf, password: p, permissions: {subscribe: {allow: ["orders.>"]}}}
    - {name: open, password: p, permissions: {publish: {allow: ["$JS.API.TOPIC.>", "open"]}}}
"#,
    )?;
    // Denied commands must fail at once: waiting for this one-hour timeout would exceed the test's process time limit.
    let login = |user| format!("--user {user} --password p --timeout 1h");
    run_ok(&server, &format!("topic create t {}", login("admin")))?;
    run_ok(&server, &format!("topic produce t v {}", login("admin")))?;
    for line in [
        "stream ls",
        "stream rm s -f",
        "kv get b k",
        "topic ls",
        "queue ls",
        "queue publish q v",
        "mqtt clients",
        "mqtt trace c",
        "kafka groups",
    ] {
        for (user, denial) in [("mute", "Publish to \"$"), ("deaf", "Subscription to \"_INBOX.")] {
            let errors = run_failing(&server, &format!("{line} {}", login(user)))?;
            assert!(
                errors.contains(&format!("Permissions Violation for {denial}")),
                "{line}: {errors}"
            );
        }
    }
    for (line, user, denial) in [
        ("pub x", "mute", "Publish to \"x\""),
        ("topic produce t", "open", "on topic \"t\""),
    ] {
        let (succeeded, errors) = pipe(&server, &format!("{line} {}", login(user)), b"a\n")?;
        assert!(
            !succeeded && errors.starts_with("line 1 failed") && errors.contains(denial),
            "{errors}"
        );
    }
    let errors = run_failing(&server, &format!("topic purge t -f {}", login("open")))?;
    assert!(errors.contains("permission denied"), "{errors}");
    assert_eq!(
        run_ok(
            &server,
            &format!("topic consume t --no-follow {}", login("admin"))
        )?,
        "[0:0] v\n"
    );
    Ok(())
}

#[test]
fn commands_say_what_they_act_on_and_what_they_did() -> Result<()> {
    let server = kafka::start("")?;
    for line in [
        "queue create q",
        "exchange create e",
        "exchange bind e q --key k",
        "stream create S",
        "topic create t",
    ] {
        run_ok(&server, line)?;
    }
    for (line, note) in [
        ("exchange unbind e q", "nothing was removed"),
        ("exchange unbind e q --key other", "nothing was removed"),
        ("exchange unbind e q --key k", "binding removed\n"),
        ("exchange unbind e q --key k", "nothing was removed"),
        ("topic ls", "JetStream streams: S\n"),
        ("topic purge S -f", "is the JetStream stream S"),
    ] {
        let notes = run_notes(&server, line)?;
        assert!(notes.contains(note), "{line}: {notes}");
    }
    for (line, error) in [
        ("topic rm S", "Delete the JetStream stream S"),
        ("topic purge S", "messages of the JetStream stream S"),
        ("policy set p a colour=1", "unknown policy key 'colour'"),
        ("policy set p a x-expires=1", "unknown policy key 'x-expires'"),
        ("policy set p a max-length=a", "invalid policy key 'max-length'"),
        (
            "policy set p ( max-length=1",
            "invalid pattern \"(\": unclosed group\n",
        ),
    ] {
        let errors = run_failing(&server, line)?;
        assert!(errors.contains(error), "{line}: {errors}");
    }
    assert_eq!(run_notes(&server, "topic rm t -f")?, "deleted topic t\n");
    Ok(())
}

#[test]
fn tail_counts_the_messages_that_it_prints() -> Result<()> {
    let server = kafka::start("")?;
    run_ok(
        &server,
        "stream create S --subjects s.> --max-msgs-per-subject 20",
    )?;
    for (subject, count) in [("s.a", 3), ("s.b", 50), ("s.a", 1), ("s.b", 9)] {
        let input = "x\n".repeat(count);
        assert!(pipe(&server, &format!("pub {subject} --request"), input.as_bytes())?.0);
    }
    for (flags, first, count) in [
        ("--subject s.a -n 1", "[54]", 1),
        ("--subject s.a -n 3", "[2]", 3),
        ("--subject s.a -n 9", "[1]", 4),
        ("--subject s.* -n 2", "[62]", 2),
        ("--subject s.c -n 1", "", 0),
        ("--subject s.a -n 0", "", 0),
        ("-n 22", "[3]", 22),
    ] {
        let output = run_ok(&server, &format!("stream tail S --no-follow {flags}"))?;
        assert!(
            output.starts_with(first) && output.lines().count() == count,
            "{flags}: {output}"
        );
    }
    Ok(())
}

#[test]
fn headers_take_either_separator_and_times_are_rfc_3339() -> Result<()> {
    let server = kafka::start("")?;
    for line in ["stream create s", "queue create q", "kv create b", "kv put b k v"] {
        run_ok(&server, line)?;
    }
    let is_rfc_3339 = |time: &Value| {
        let digits = time
            .as_str()
            .map(|time| time.replace(|c: char| c.is_ascii_digit(), "0"));
        digits.as_deref() == Some("0000-00-00T00:00:00.000000000Z")
    };
    for (send, read, value) in [
        ("pub -r s", "stream tail s --no-follow", "f=g"),
        ("topic produce t", "topic consume t --no-follow", "f=g"),
        ("queue publish q", "queue get q", "f:g"),
    ] {
        // If a header argument contains both `:` and `=`, the command's preferred separator ends the header's name.
        let both = if value == "f=g" { "e:f=g" } else { "e=f:g" };
        run_ok(&server, &format!("{send} v -H a:b -H c=d -H {both}"))?;
        let message = run_json(&server, read)?;
        assert_eq!(
            message["headers"],
            json!({"a": ["b"], "c": ["d"], "e": [value]}),
            "{send}"
        );
        assert!(
            message["timestamp_ms"].is_i64() || is_rfc_3339(&message["time_rfc3339"]),
            "{message}"
        );
    }
    assert!(is_rfc_3339(&run_json(&server, "kv get b k")?["created_rfc3339"]));
    Ok(())
}
