//! AMQP 1.0 tests, with single frames and with stock clients. The matrices in `cross` cover the other protocols and permissions.

use anyhow::Result;
use mainstem_tests::amqp10::{Client, Delivery, text_message};
use mainstem_tests::server::Server;
use wire_amqp10::{Accepted, DeliveryState};

mod clients;
mod connection;
mod consume;
mod operate;
mod publish;
pub mod transactions;

const ACCEPTED: DeliveryState<'static> = DeliveryState::Accepted(Accepted {});

fn connect(server: &Server) -> Result<Client> {
    Client::connect(server.address("amqp")?)
}

/// Sends text messages to an address, on a new link.
fn send_all(client: &mut Client, address: &str, texts: &[&str]) -> Result<()> {
    let sender = client.sender(Some(address))?;
    for text in texts {
        client.publish(sender, &text_message(text))?;
    }
    Ok(())
}

fn texts(deliveries: &[Delivery]) -> Result<Vec<String>> {
    deliveries.iter().map(Delivery::text).collect()
}

#[track_caller]
fn assert_contains(text: &str, expected: &str) {
    assert!(text.contains(expected), "{text:?} does not contain {expected:?}");
}

#[track_caller]
fn assert_fails<T>(result: Result<T>, expected: &str) {
    assert_contains(
        &format!("{:?}", result.map(drop).map_err(|error| error.to_string())),
        expected,
    );
}
