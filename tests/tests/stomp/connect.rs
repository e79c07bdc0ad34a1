//! Connection handshake, authentication, heart-beats and errors.

use anyhow::Result;
use mainstem_tests::server::Signal;
use mainstem_tests::stomp::{Client, address, start};

#[test]
fn the_highest_common_version_is_negotiated() -> Result<()> {
    let server = start("")?;
    for (accepted, negotiated) in [
        ("1.0,1.1,1.2", "1.2"),
        ("1.1,1.0", "1.1"),
        ("1.0", "1.0"),
        ("", "1.0"),
    ] {
        let mut client = Client::open(address(&server)?)?;
        let headers: &[_] = match accepted {
            "" => &[],
            _ => &[("accept-version", accepted)],
        };
        client.send("STOMP", headers, "")?;
        let frame = client.frame()?;
        assert_eq!(
            (&*frame.command, frame.header("version")),
            ("CONNECTED", negotiated)
        );
        client.send_with_receipt("DISCONNECT", &[], "")?;
        client.expect_close()?;
    }
    let mut client = Client::open(address(&server)?)?;
    client.send("CONNECT", &[("accept-version", "2.0")], "")?;
    assert_eq!(client.expect_error()?.header("version"), "1.0,1.1,1.2");
    Ok(())
}

#[test]
fn heart_beats_are_negotiated_and_enforced() -> Result<()> {
    let server = start("")?;
    let mut client = Client::open(address(&server)?)?;
    client.send(
        "CONNECT",
        &[("accept-version", "1.2"), ("heart-beat", "200,100")],
        "",
    )?;
    assert_eq!(client.frame()?.header("heart-beat"), "100,200");
    // The client stays silent, so it receives heart-beats and then a timeout error.
    let frame = client.expect_error()?;
    assert_eq!(frame.header("message"), "heart-beat timeout");
    Ok(())
}

#[test]
fn accounts_and_permissions_are_enforced() -> Result<()> {
    let yaml = "auth:\n  accounts: [{ name: A }, { name: B }]\n  users:\n    - name: a\n      password: pa\n      account: A\n      \
                permissions:\n        publish: { allow: [\"mine.>\", \"$QUEUE.mine\"] }\n        subscribe: { allow: [\"mine.>\"] }\n    \
                - { name: b, password: pb, account: B }\n";
    let server = start(yaml)?;
    let login = |user, password, host| -> Result<Client> {
        let mut client = Client::open(address(&server)?)?;
        let headers = [
            ("accept-version", "1.2"),
            ("host", host),
            ("login", user),
            ("passcode", password),
        ];
        client.send("CONNECT", &headers, "")?;
        Ok(client)
    };
    for (user, password, host) in [("a", "pb", "A"), ("", "", "A"), ("a", "pa", "B")] {
        login(user, password, host)?.expect_error()?;
    }
    for (command, destination) in [
        ("SEND", "/topic/other"),
        ("SEND", "/queue/other"),
        ("SUBSCRIBE", "/topic/#"),
        ("SUBSCRIBE", "/queue/mine"),
    ] {
        let mut client = login("a", "pa", "some.host")?;
        assert_eq!(client.frame()?.command, "CONNECTED");
        client.put("/topic/mine.x", "")?;
        client.put("/queue/mine", "")?;
        client.send(
            command,
            &[("destination", destination), ("id", "0"), ("receipt", "no")],
            "",
        )?;
        let error = client.expect_error()?;
        assert_eq!(
            error.header("message"),
            format!("permission denied for \"{destination}\"")
        );
        assert_eq!(error.header("receipt-id"), "no");
    }
    // A durable subscription's queue holds only its topic's messages: naming an existing queue must not give read access to it.
    let mut client = login("a", "pa", "some.host")?;
    assert_eq!(client.frame()?.command, "CONNECTED");
    client.put("/queue/mine", "")?;
    let durable = [
        ("id", "0"),
        ("destination", "/topic/mine.x"),
        ("durable", "true"),
        ("x-queue-name", "mine"),
    ];
    client.send("SUBSCRIBE", &durable, "")?;
    let error = client.expect_error()?;
    assert!(error.header("message").contains("in use"), "{error:?}");
    // Queue names are scoped to the account.
    let mut other = login("b", "pb", "B")?;
    assert_eq!(other.frame()?.command, "CONNECTED");
    other.subscribe("0", "/queue/mine", "auto", &[])?;
    other.put("/queue/mine", "b's")?;
    assert_eq!(other.message()?.body, "b's");
    Ok(())
}

#[test]
fn a_reload_disconnects_removed_users_and_admits_new_ones() -> Result<()> {
    let users = "auth: { users: [{ name: alice, password: p }, { name: bob, password: p }] }";
    let server = start(users)?;
    let login = |user| -> Result<Option<Client>> {
        let mut client = Client::open(address(&server)?)?;
        let headers = [("accept-version", "1.2"), ("login", user), ("passcode", "p")];
        client.send("CONNECT", &headers, "")?;
        Ok((client.frame()?.command == "CONNECTED").then_some(client))
    };
    let mut alice = login("alice")?.unwrap();
    let mut bob = login("bob")?.unwrap();
    std::fs::write(server.dir().join("mainstem.yaml"), users.replace("bob", "carol"))?;
    server.signal(Signal::HUP)?;
    bob.expect_error()?;
    assert!(login("bob")?.is_none());
    assert!(login("carol")?.is_some());
    alice.put("/queue/q", "still here")
}

#[test]
fn error_frames_describe_the_problem_and_quote_the_frame() -> Result<()> {
    let server = start("stomp:\n  max_frame: 4KiB\n  max_headers: 10\n")?;
    for (frame, message) in [
        ("SEND\n\nx\0", "SEND requires the destination header"),
        ("JUMP\n\n\0", "unknown command \"JUMP\""),
        ("ACK\nid:7.7\n\n\0", "message is not pending acknowledgement"),
        (
            "SUBSCRIBE\ndestination:/queue/a\n\n\0",
            "SUBSCRIBE requires the id header",
        ),
        ("UNSUBSCRIBE\nid:7\n\n\0", "subscription \"7\" not found"),
        ("COMMIT\ntransaction:t\n\n\0", "transaction \"t\" not found"),
        (
            "SEND\ndestination:/amq/queue/none\n\n\0",
            "queue \"none\" not found",
        ),
        (
            "CONNECT\naccept-version:1.2\n\n\0",
            "unexpected CONNECT: already connected",
        ),
    ] {
        let mut client = Client::connect(address(&server)?)?;
        client.send_raw(frame.as_bytes())?;
        let error = client.expect_error()?;
        let actual = error.header("message").replace("\\c", ":");
        assert_eq!(actual, message, "{frame:?}");
    }
    let mut client = Client::connect(address(&server)?)?;
    let destination = [("destination", "nowhere"), ("receipt", "7"), ("kind", "x")];
    client.send("SEND", &destination, "body")?;
    let error = client.expect_error()?;
    assert_eq!(error.header("receipt-id"), "7");
    assert_eq!(error.body, "SEND\ndestination:nowhere\nreceipt:7\nkind:x\n");
    let mut client = Client::connect(address(&server)?)?;
    client.send("SEND", &[("destination", "/topic/a")], &"x".repeat(5000))?;
    assert_eq!(
        client.expect_error()?.header("message"),
        "the frame is longer than 4096 bytes (see stomp.max_frame)"
    );
    Ok(())
}

#[test]
fn a_disconnect_receipt_confirms_earlier_sends() -> Result<()> {
    let server = start("")?;
    let mut client = Client::connect(address(&server)?)?;
    for _ in 0..100 {
        client.send("SEND", &[("destination", "/queue/last")], "words")?;
    }
    client.send_with_receipt("DISCONNECT", &[], "")?;
    client.expect_close()?;
    let mut reader = Client::connect(address(&server)?)?;
    reader.subscribe("0", "/queue/last", "auto", &[])?;
    assert_eq!(reader.next_bodies(100)?, vec!["words"; 100]);
    Ok(())
}
