//! Kafka authentication and permissions.

use anyhow::Result;
use mainstem_tests::jetstream::Api;
use mainstem_tests::kafka::{Client, kcat, start};
use mainstem_tests::server::{Server, Signal};
use serde_json::json;

use crate::kafka::common::{encode_array, encode_i32s, encode_string, fetch_request, reload};

const USERS: &str = "
auth:
  users:
    - name: root
      password: secret
    - name: alice
      password: s3cret
      permissions:
        publish: {allow: [orders.>]}
        subscribe: {allow: [orders.new]}
";

fn sasl_args<'a>(
    user: &'a str,
    password: &'a str,
    mechanism: &'a str,
    extra_args: &[&'a str],
) -> Vec<String> {
    let mut arguments = vec!["-X".to_owned(), "security.protocol=SASL_PLAINTEXT".to_owned()];
    for (name, value) in [
        ("mechanism", mechanism),
        ("username", user),
        ("password", password),
    ] {
        arguments.extend(["-X".to_owned(), format!("sasl.{name}={value}")]);
    }
    arguments.extend(extra_args.iter().map(|argument| (*argument).to_owned()));
    arguments
}

fn run_kcat(server: &Server, arguments: &[String], input: &str) -> Result<String> {
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    kcat(server, &arguments, input)
}

#[test]
fn users_log_in_by_each_mechanism() -> Result<()> {
    let server = start(USERS)?;
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
        let send = sasl_args("root", "secret", mechanism, &["-t", mechanism, "-P"]);
        run_kcat(&server, &send, "x\n")?;
        let read = sasl_args("root", "secret", mechanism, &["-t", mechanism, "-C", "-e", "-q"]);
        assert_eq!(run_kcat(&server, &read, "")?, "x\n");
        let list = sasl_args("root", "wrong", mechanism, &["-L", "-m", "3"]);
        assert!(run_kcat(&server, &list, "").is_err());
    }
    // Unauthenticated clients get no metadata.
    assert!(kcat(&server, &["-L", "-m", "3"], "").is_err());
    Ok(())
}

#[test]
fn topic_permissions_follow_subject_permissions() -> Result<()> {
    let server = start(USERS)?;
    let alice = |extra_args: &[&str], input: &str| {
        run_kcat(&server, &sasl_args("alice", "s3cret", "PLAIN", extra_args), input)
    };
    alice(&["-t", "orders.new", "-P"], "x\n")?;
    assert_eq!(alice(&["-t", "orders.new", "-C", "-e", "-q"], "")?, "x\n");
    alice(&["-t", "orders.old", "-P"], "x\n")?;
    assert!(alice(&["-t", "orders.old", "-C", "-e"], "").is_err());
    assert!(alice(&["-t", "payments", "-P"], "x\n").is_err());
    run_kcat(
        &server,
        &sasl_args("root", "secret", "PLAIN", &["-t", "payments", "-P"]),
        "y\n",
    )?;
    assert!(alice(&["-t", "payments", "-C", "-e"], "").is_err());
    let listed = alice(&["-L"], "")?;
    assert!(
        listed.contains("orders.new") && !listed.contains("payments"),
        "{listed}"
    );
    Ok(())
}

/// Authenticates with a single SASL message. Returns `None` if the login is refused.
pub fn login(server: &Server, mechanism: &str, message: &str) -> Result<Option<Client>> {
    let mut client = Client::open(server)?;
    client.send(
        17,
        1,
        &[&[0, mechanism.len() as u8], mechanism.as_bytes()].concat(),
    )?;
    client.read_response()?;
    client.send(
        36,
        0,
        &[&[0, 0, 0, message.len() as u8], message.as_bytes()].concat(),
    )?;
    // A success has no error, no error message and no challenge.
    Ok((client.read_response()? == [0, 0, 255, 255, 0, 0, 0, 0]).then_some(client))
}

#[test]
fn oauthbearer_accepts_the_configured_token() -> Result<()> {
    let server = start("auth: { token: s3cret }")?;
    for (credential, is_valid) in [
        ("Bearer s3cret", true),
        ("Bearer other", false),
        ("Bearer ", false),
        ("s3cret", false),
    ] {
        let client = login(
            &server,
            "OAUTHBEARER",
            &format!("n,,\x01auth={credential}\x01\x01"),
        )?;
        assert_eq!(client.is_some(), is_valid, "{credential}");
    }
    Ok(())
}

#[test]
fn a_user_sees_its_permissions_as_acls() -> Result<()> {
    let server = start(USERS)?;
    let topics = ["orders.new", "orders.old", "payments"];
    for topic in topics {
        run_kcat(
            &server,
            &sasl_args("root", "secret", "PLAIN", &["-t", topic, "-P"]),
            "x\n",
        )?;
    }
    let mut client = login(&server, "PLAIN", "\0alice\0s3cret")?.unwrap();
    // DescribeAcls filtered only by operation: READ (3), WRITE (4) and DELETE (6).
    for (operation, expected) in [
        (3, [true, false, false]),
        (4, [true, true, false]),
        (6, [false; 3]),
    ] {
        client.send(29, 1, &[1, 255, 255, 1, 255, 255, 255, 255, operation, 1])?;
        let response = String::from_utf8_lossy(&client.read_response()?).into_owned();
        assert_eq!(
            topics.map(|topic| response.contains(topic)),
            expected,
            "{operation}"
        );
    }
    Ok(())
}

#[test]
fn a_reload_disconnects_removed_users_and_admits_new_ones() -> Result<()> {
    let server = start(USERS)?;
    let login = |name| login(&server, "PLAIN", name);
    let mut root = login("\0root\0secret")?.unwrap();
    let mut alice = login("\0alice\0s3cret")?.unwrap();
    let renamed = USERS.replace("alice", "carol");
    std::fs::write(server.dir().join("mainstem.yaml"), renamed)?;
    server.signal(Signal::HUP)?;
    alice.expect_close()?;
    assert!(login("\0alice\0s3cret")?.is_none());
    assert!(login("\0carol\0s3cret")?.is_some());
    // The remaining user's connection still responds to ApiVersions (API key 18).
    root.send(18, 0, &[])?;
    assert!(root.read_response()?.starts_with(&[0, 0]));
    Ok(())
}

#[test]
fn a_waiting_fetch_follows_each_reload() -> Result<()> {
    let server = start(USERS)?;
    let produce = |text| {
        run_kcat(
            &server,
            &sasl_args("root", "secret", "PLAIN", &["-t", "orders.new", "-P"]),
            text,
        )
    };
    produce("first\n")?;
    let mut alice = login(&server, "PLAIN", "\0alice\0s3cret")?.unwrap();
    alice.send(1, 4, &fetch_request("orders.new", 1, 1))?;
    reload(&server, USERS)?;
    produce("second\n")?;
    assert!(alice.read_response()?.ends_with(b"second\0"));

    alice.send(1, 4, &fetch_request("orders.new", 2, 1))?;
    reload(&server, &USERS.replace("[orders.new]", "[other]"))?;
    // The waiting fetch fails with TOPIC_AUTHORIZATION_FAILED (29).
    assert_eq!(alice.read_response()?[28..30], [0, 29]);

    // A DeleteTopics queued behind the fetch of a removed user never runs.
    reload(&server, USERS)?;
    let mut root = login(&server, "PLAIN", "\0root\0secret")?.unwrap();
    root.send(1, 4, &fetch_request("orders.new", 2, 1))?;
    root.send(
        20,
        1,
        &[
            encode_array(1, &encode_string("orders.new")),
            encode_i32s(&[30_000]),
        ]
        .concat(),
    )?;
    reload(&server, &USERS.replace("root", "carol"))?;
    root.expect_close()?;
    alice.send(1, 4, &fetch_request("orders.new", 1, 1))?;
    assert!(alice.read_response()?.ends_with(b"second\0"));
    Ok(())
}

#[tokio::test]
async fn a_stream_read_as_a_topic_hides_denied_subjects() -> Result<()> {
    let server = start(&USERS.replace("allow: [orders.new]", "deny: [s.secret]"))?;
    let alice = |extra_args: &[&str], input| {
        run_kcat(&server, &sasl_args("alice", "s3cret", "PLAIN", extra_args), input)
    };
    let mut api = Api::login(&server, r#""user":"root","pass":"secret""#).await?;
    api.stream("S", json!({"subjects": ["s.*"]})).await?;
    for subject in ["s.secret", "s.open", "s.secret"] {
        api.publish_stored(subject, subject).await?;
    }
    assert!(alice(&["-t", "S", "-C", "-e"], "").is_err());
    api.call_ok("STREAM.UPDATE.S", &json!({"name": "S", "subjects": ["s.open"]}))
        .await?;
    assert_eq!(alice(&["-t", "S", "-C", "-e", "-q"], "")?, "s.open\n");
    assert!(alice(&["-t", "S", "-P"], "x\n").is_err());
    Ok(())
}
