//! Tests of a publish that expects the last sequence of a wildcard, with more subjects than one log entry may scan.

use mainstem_record::{Native, Record};
use mainstem_streams::command::{Conditions, Publish, PublishGroup};
use mainstem_streams::{Error, PublishBatch};

use crate::common::{ACCOUNT, Harness};
use crate::nodes::{create_stream, leader, three_nodes, until, wait_until_known};

const SUBJECTS: u64 = 33_000;
/// The first publish correlation ID of this test, chosen above the IDs that the harness assigns.
const TICKET: u64 = 1 << 40;

fn expecting(filter: &str, seq: u64) -> Conditions<'_> {
    Conditions {
        expected_subject: Some(filter.as_bytes()),
        expected_last_subject_seq: Some(seq),
        ..Conditions::default()
    }
}

/// Publishes in one batch, and returns the outcome of the last message.
async fn publish_all(
    harness: &Harness,
    ticket: u64,
    is_atomic: Option<bool>,
    messages: &[(&str, Conditions<'_>)],
) -> Result<u64, Error> {
    let stream = harness.streams.find(ACCOUNT, "S").unwrap();
    let mut batch = PublishBatch::default();
    let mut publishing = batch.to(&stream, messages.len(), 0).unwrap();
    if let Some(is_atomic) = is_atomic {
        let count = messages.len() as u32;
        publishing.push(&PublishGroup { count, is_atomic }, b"");
    }
    let ticket_bytes = ticket.to_le_bytes();
    for (at, &(subject, conditions)) in messages.iter().enumerate() {
        let record = Record::Native(Native {
            subject: subject.as_bytes(),
            ..Native::default()
        });
        let ticket: &[u8] = if at + 1 == messages.len() {
            &ticket_bytes
        } else {
            b""
        };
        publishing.push(&Publish { conditions, record }, ticket);
    }
    batch.send();
    harness.recorder.outcome(ticket).await.map(|stored| stored.seq)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_is_decided_from_any_node_in_batches_and_after_a_failover() {
    let (_plan, mut nodes) = three_nodes().await;
    create_stream(&nodes[0], "S", 3).await;
    wait_until_known(&nodes, "S").await;
    let first = leader(&nodes, "S").await;
    let at = nodes.iter().position(|node| std::ptr::eq(node, first)).unwrap();
    let local = &first.harness;
    let follower = &nodes[(at + 1) % 3].harness;
    let plain = Conditions::default();
    let mut subjects = vec!["S.old.x".to_owned()];
    subjects.extend((2..=SUBJECTS).map(|number| format!("S.{number}")));
    let messages: Vec<_> = subjects.iter().map(|subject| (subject.as_str(), plain)).collect();
    assert_eq!(publish_all(local, TICKET, None, &messages).await, Ok(SUBJECTS));

    // The unconditional publish is stored first: it does not wait for the wildcard search of the publish before it.
    let messages = [("S.a", expecting("S.*.x", 1)), ("S.b", plain)];
    assert_eq!(
        publish_all(local, TICKET + 1, None, &messages).await,
        Ok(SUBJECTS + 1)
    );
    until("both are stored", async || {
        local.info("S").await.state.last_seq == SUBJECTS + 2
    })
    .await;

    let wrong = follower.publish_if("S", "S.a", "", expecting("*.*.x", 2)).await;
    assert_eq!(wrong, Err(Error::WrongLastSequence { last: 1 }));
    let messages = [("S.a", plain), ("S.a", expecting("S.*.y", 0)), ("S.a", plain)];
    assert_eq!(
        publish_all(follower, TICKET + 2, Some(true), &messages).await,
        Ok(SUBJECTS + 5)
    );
    let messages = [("S.a", plain), ("S.a", expecting("S.*.z", 0)), ("S.a", plain)];
    assert_eq!(
        publish_all(local, TICKET + 3, Some(false), &messages).await,
        Ok(SUBJECTS + 8)
    );

    nodes.remove(at).shut_down().await;
    let next = &leader(&nodes, "S").await.harness;
    let stored = next.publish_if("S", "S.a", "", expecting("S.*.x", 1)).await;
    assert_eq!(stored.map(|stored| stored.seq), Ok(SUBJECTS + 9));
    for node in nodes {
        node.shut_down().await;
    }
}
