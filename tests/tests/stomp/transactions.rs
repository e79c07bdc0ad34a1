//! Operations in a transaction take effect on COMMIT.

use anyhow::Result;
use mainstem_tests::stomp::{Client, address, start};

#[test]
fn messages_and_acknowledgements_wait_for_commit() -> Result<()> {
    let server = start("")?;
    let mut client = Client::connect(address(&server)?)?;
    client.put("/queue/in", "work")?;
    client.subscribe("in", "/queue/in", "client-individual", &[])?;
    client.subscribe("out", "/queue/out", "auto", &[])?;
    client.subscribe("live", "/topic/live", "auto", &[])?;
    let work = client.message()?;
    let transaction = ("transaction", "t");
    for end in ["ABORT", "COMMIT"] {
        client.send_with_receipt("BEGIN", &[transaction], "")?;
        client.send_with_receipt("SEND", &[("destination", "/queue/out"), transaction], end)?;
        client.send_with_receipt("SEND", &[("destination", "/topic/live"), transaction], end)?;
        client.send_with_receipt("ACK", &[("id", work.header("ack")), transaction], "")?;
        client.put("/queue/out", "between")?;
        assert_eq!(client.message()?.body, "between");
        client.send_with_receipt(end, &[transaction], "")?;
    }
    let mut got = client.next_bodies(2)?;
    got.sort();
    assert_eq!(got, ["COMMIT", "COMMIT"]);
    // The committed ACK is final: the message is not redelivered after a reconnect.
    drop(client);
    let mut client = Client::connect(address(&server)?)?;
    client.subscribe("in", "/queue/in", "auto", &[])?;
    client.put("/queue/in", "next")?;
    assert_eq!(client.message()?.body, "next");
    Ok(())
}

#[test]
fn transaction_size_is_limited() -> Result<()> {
    let server = start("stomp:\n  max_transaction: 1KiB\n")?;
    let mut client = Client::connect(address(&server)?)?;
    client.send_with_receipt("BEGIN", &[("transaction", "t")], "")?;
    client.send(
        "SEND",
        &[("destination", "/queue/q"), ("transaction", "t")],
        &"x".repeat(2000),
    )?;
    let error = client.expect_error()?;
    assert_eq!(
        error.header("message"),
        "open transactions exceed the size limit (stomp.max_transaction is 1024 bytes)"
    );
    Ok(())
}
