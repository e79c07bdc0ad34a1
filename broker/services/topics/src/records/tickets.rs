//! Matches publish outcomes to the appends that wait for them.

use foldhash::HashMap;
use mainstem_streams::{Error, Published, Stored};
use parking_lot::Mutex;
use tokio::sync::oneshot;

type Outcome = Result<Stored, Error>;

/// Waiting appends, by ticket number.
#[derive(Default)]
pub(crate) struct Tickets(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    last_ticket: u64,
    senders: HashMap<u64, oneshot::Sender<Outcome>>,
}

impl Tickets {
    /// Returns a new ticket and the receiver for its outcome.
    pub(crate) fn issue(&self) -> ([u8; 8], oneshot::Receiver<Outcome>) {
        let (sender, outcome) = oneshot::channel();
        let mut waiting = self.0.lock();
        waiting.last_ticket += 1;
        let number = waiting.last_ticket;
        waiting.senders.insert(number, sender);
        (number.to_le_bytes(), outcome)
    }

    /// Delivers outcomes to their waiters. Each ticket gets exactly one.
    pub(crate) fn published(&self, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
        let mut waiting = self.0.lock();
        for published in outcomes {
            let number = published.ticket.try_into().map(u64::from_le_bytes);
            let sender = number.ok().and_then(|number| waiting.senders.remove(&number));
            if let Some(sender) = sender {
                // The client may have disconnected.
                let _ = sender.send(published.result);
            }
        }
    }
}
