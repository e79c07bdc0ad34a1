//! Local transactions, beyond what Qpid JMS exercises.

use anyhow::Result;
use mainstem_tests::amqp10::{Client, text_message};
use mainstem_tests::stomp::start;
use wire_amqp10::{
    Coordinator, Declare, DeliveryState, Discharge, Encoded, Field, Section, TargetKind, TransactionalState,
    Transfer, Value,
};

use super::{ACCEPTED, assert_fails, connect, send_all, texts};

pub struct Transaction {
    coordinator: u32,
    id: Vec<u8>,
}

fn control<'a>(client: &mut Client, coordinator: u32, request: &impl Field<'a>) -> Result<Vec<u8>> {
    let mut encoded = Vec::new();
    Section::Value.write(&mut encoded, Encoded::new(request).value());
    client.publish(coordinator, &encoded)
}

impl Transaction {
    pub fn declare(client: &mut Client) -> Result<Self> {
        let coordinator = client.attach_sender(TargetKind::Coordinator(Coordinator::default()))?;
        let id = control(client, coordinator, &Declare::default())?;
        Ok(Self { coordinator, id })
    }

    fn state<'a>(&'a self, outcome: Value<'a>) -> DeliveryState<'a> {
        DeliveryState::Transactional(TransactionalState {
            txn_id: &self.id,
            outcome,
        })
    }

    /// Sends a message without waiting for its outcome, as Qpid JMS does. Returns its delivery ID.
    fn send(&self, client: &mut Client, sender: u32, text: &str) -> Result<u32> {
        let transfer = Transfer {
            state: Some(self.state(Value::Null)),
            ..client.next_transfer(sender)
        };
        client.transfer(transfer, &text_message(text))
    }

    pub fn publish(&self, client: &mut Client, sender: u32, text: &str) -> Result<()> {
        let id = self.send(client, sender, text)?;
        client.outcome(sender, id).map(drop)
    }

    pub fn commit(&self, client: &mut Client) -> Result<()> {
        let discharge = Discharge {
            txn_id: &self.id,
            fail: false,
        };
        control(client, self.coordinator, &discharge).map(drop)
    }
}

#[test]
fn a_refused_message_rolls_its_transaction_back() -> Result<()> {
    let server = start("amqp: {max_transaction: 64KiB}")?;
    let mut client = connect(&server)?;
    send_all(&mut client, "input", &["work"])?;
    let receiver = client.receiver("input")?;
    let sender = client.sender(Some("output"))?;
    let transaction = Transaction::declare(&mut client)?;
    let id = client.drain(receiver, 1)?[0].id;
    client.settle(id, transaction.state(Encoded::new(&ACCEPTED).value()))?;
    transaction.publish(&mut client, sender, "fits")?;
    assert_fails(
        transaction.publish(&mut client, sender, &"x".repeat(70_000)),
        "amqp.max_transaction",
    );
    assert_fails(
        transaction.commit(&mut client),
        "rejected: amqp:transaction:rollback",
    );
    assert_fails(
        transaction.commit(&mut client),
        "rejected: amqp:transaction:unknown-id",
    );
    assert_eq!(client.declare_queue("output", &[])?, 0);
    assert_eq!(texts(&client.drain(receiver, 2)?)?, ["work"]);
    Ok(())
}

#[test]
fn a_message_that_ends_its_link_or_follows_its_end_rolls_its_transaction_back() -> Result<()> {
    let server = start("amqp: {max_message: 64KiB}")?;
    let mut client = connect(&server)?;
    let [sender, other_sender] = [client.sender(Some("q"))?, client.sender(Some("q"))?];
    for (text, reason) in [
        ("x".repeat(70_000), "amqp.max_message"),
        ("late".to_owned(), "was detached"),
    ] {
        let transaction = Transaction::declare(&mut client)?;
        transaction.publish(&mut client, other_sender, "fits")?;
        transaction.send(&mut client, sender, &text)?;
        assert_fails(transaction.commit(&mut client), reason);
    }
    assert_eq!(client.declare_queue("q", &[])?, 0);
    Ok(())
}

#[test]
fn a_commit_whose_message_is_not_stored_keeps_what_it_has_consumed() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    let full = [
        ("x-max-length", Value::Long(1)),
        ("x-overflow", Value::String("reject-publish")),
    ];
    client.declare_queue("output", &full)?;
    send_all(&mut client, "output", &["earlier"])?;
    send_all(&mut client, "input", &["work"])?;
    let receiver = client.receiver("input")?;
    let sender = client.sender(Some("output"))?;
    let transaction = Transaction::declare(&mut client)?;
    let id = client.drain(receiver, 1)?[0].id;
    client.settle(id, transaction.state(Encoded::new(&ACCEPTED).value()))?;
    transaction.publish(&mut client, sender, "result")?;
    assert_fails(
        transaction.commit(&mut client),
        "detach: amqp:internal-error: the commit failed",
    );
    assert_eq!(texts(&client.drain(receiver, 2)?)?, ["work"]);
    Ok(())
}

#[test]
fn a_transaction_ends_with_its_coordinator_and_xa_is_refused() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    let sender = client.sender(Some("q"))?;
    let transaction = Transaction::declare(&mut client)?;
    let distributed = Declare {
        global_id: Value::Binary(b"xid"),
    };
    assert_fails(
        control(&mut client, transaction.coordinator, &distributed),
        "(XA)",
    );
    transaction.publish(&mut client, sender, "discarded")?;
    client.detach(transaction.coordinator)?;
    assert_fails(transaction.publish(&mut client, sender, "late"), "unknown-id");
    assert_eq!(client.declare_queue("q", &[])?, 0);
    Ok(())
}

#[test]
fn a_commit_fails_if_a_part_of_it_is_gone() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    send_all(&mut client, "q", &["work"])?;
    let receiver = client.receiver("q")?;
    let id = client.drain(receiver, 1)?[0].id;
    client.detach(receiver)?;
    let transaction = Transaction::declare(&mut client)?;
    client.settle(id, transaction.state(Encoded::new(&ACCEPTED).value()))?;
    assert_fails(transaction.commit(&mut client), "was detached");

    let sender = client.sender(Some("q"))?;
    client.manage("DELETE", "/queues/q", Value::Null)?;
    let transaction = Transaction::declare(&mut client)?;
    assert_fails(
        transaction.publish(&mut client, sender, "result"),
        "rejected: amqp:not-found",
    );
    assert_fails(
        transaction.commit(&mut client),
        "rejected: amqp:transaction:rollback",
    );
    Ok(())
}
