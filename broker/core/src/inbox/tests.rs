#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use super::Inbox;

#[tokio::test]
async fn items_are_received_once_and_in_order_per_sender() {
    const SENDERS: usize = 4;
    const EACH: usize = 10_000;
    let inbox = Arc::new(Inbox::default());
    let senders: Vec<_> = (0..SENDERS)
        .map(|sender| {
            let inbox = Arc::clone(&inbox);
            std::thread::spawn(move || {
                for number in 0..EACH {
                    inbox.send((sender, number), 1);
                }
            })
        })
        .collect();
    let mut next = [0; SENDERS];
    for _ in 0..SENDERS * EACH {
        let (sender, number): (usize, usize) = std::future::poll_fn(|cx| inbox.poll_recv(cx)).await;
        assert_eq!(number, next[sender]);
        next[sender] += 1;
    }
    for sender in senders {
        sender.join().unwrap();
    }
    assert_eq!(inbox.waiting_bytes(), 0);
}
