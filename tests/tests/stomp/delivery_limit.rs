//! Only a client's failure counts towards a queue's delivery limit.

use anyhow::Result;
use mainstem_tests::server::{Server, Signal};
use mainstem_tests::stomp::{Client, address, start};

const QUEUE: &str = "/queue/jobs";

/// Starts a broker whose queue holds `bodies`, and allows `limit` redeliveries.
fn start_with_jobs(limit: &str, bodies: &[&str]) -> Result<Server> {
    let server = start("")?;
    let mut client = Client::connect(address(&server)?)?;
    for body in bodies {
        client.send_with_receipt(
            "SEND",
            &[("destination", QUEUE), ("x-delivery-limit", limit)],
            body,
        )?;
    }
    Ok(server)
}

fn worker(server: &Server, prefetch: &str) -> Result<Client> {
    let mut client = Client::connect(address(server)?)?;
    client.subscribe("0", QUEUE, "client-individual", &[("prefetch-count", prefetch)])?;
    Ok(client)
}

#[test]
fn a_restart_uses_up_no_delivery() -> Result<()> {
    for signal in [Signal::KILL, Signal::TERM] {
        let bodies = ["held", "waiting"];
        let mut server = start_with_jobs("0", &bodies)?;
        let mut interrupted = worker(&server, "1")?;
        assert_eq!(interrupted.message()?.body, "held");
        server.restart(signal)?;

        let mut client = worker(&server, "2")?;
        let held = client.message()?;
        assert_eq!(held.body, "held");
        assert_eq!(held.header("redelivered"), "true");
        assert_eq!(held.header("x-delivery-count"), "");
        let waiting = client.message()?;
        assert_eq!(waiting.body, "waiting");
        assert_eq!(waiting.header("x-delivery-count"), "");
    }
    Ok(())
}

#[test]
fn a_failure_is_still_counted_after_a_restart() -> Result<()> {
    let mut server = start_with_jobs("5", &["poison"])?;
    let mut client = worker(&server, "1")?;
    let first = client.message()?;
    client.send_with_receipt("NACK", &[("id", first.header("ack"))], "")?;
    assert_eq!(client.message()?.header("x-delivery-count"), "1");
    server.restart(Signal::TERM)?;
    let mut client = worker(&server, "1")?;
    assert_eq!(client.message()?.header("x-delivery-count"), "1");

    // This failure is followed by no delivery before the restart.
    client.send_with_receipt("DISCONNECT", &[], "")?;
    server.restart(Signal::TERM)?;
    assert_eq!(worker(&server, "1")?.message()?.header("x-delivery-count"), "2");
    Ok(())
}
