//! The reply subjects of one callout account, on which logins wait for answers from any node.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use mainstem_core::account::Account;
use mainstem_core::{ImportContext, Run, Source, Tap};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::CalloutCounts;

/// Maximum logins that wait for one account's callout service. Further logins are refused.
const MAX_PENDING_LOGINS: usize = 4_096;
/// Maximum unread answers to one callout request. Further answers are ignored.
const MAX_QUEUED_ANSWERS: usize = 8;
/// Maximum size of a callout answer. Larger answers are ignored.
const MAX_ANSWER_BYTES: usize = 128 << 10;

pub(super) struct Inbox {
    pub(super) account: Arc<Account>,
    prefix: String,
    waiting: Mutex<HashMap<Vec<u8>, mpsc::Sender<Vec<u8>>>>,
    counts: Arc<CalloutCounts>,
}

/// The reply subject on which one login awaits the callout's answer. Dropping this value unregisters the subject.
pub(super) struct Reply {
    pub(super) inbox: Arc<Inbox>,
    pub(super) subject: String,
    pub(super) answers: mpsc::Receiver<Vec<u8>>,
}

impl Inbox {
    pub(super) fn open(account: Arc<Account>, counts: &Arc<CalloutCounts>) -> Arc<Self> {
        let inbox = Arc::new(Self {
            account,
            prefix: format!("$SYS._INBOX.{:016x}.", rand::random::<u64>()),
            waiting: Mutex::default(),
            counts: Arc::clone(counts),
        });
        let filter = format!("{}*", inbox.prefix);
        inbox
            .account
            .add_tap(filter.as_bytes(), Arc::<Self>::clone(&inbox));
        inbox
    }

    /// Registers a reply subject for one login. Returns `None` if too many logins are waiting.
    pub(super) fn new_reply(self: &Arc<Self>) -> Option<Reply> {
        let mut waiting = self.waiting.lock();
        if waiting.len() >= MAX_PENDING_LOGINS {
            return None;
        }
        let subject = format!("{}{:032x}", self.prefix, rand::random::<u128>());
        let (sender, answers) = mpsc::channel(MAX_QUEUED_ANSWERS);
        waiting.insert(subject.clone().into_bytes(), sender);
        Some(Reply {
            inbox: Arc::clone(self),
            subject,
            answers,
        })
    }

    pub(super) fn pending(&self) -> usize {
        self.waiting.lock().len()
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        self.inbox.waiting.lock().remove(self.subject.as_bytes());
    }
}

impl Tap for Inbox {
    fn take(&self, _source: Source, _: Option<&ImportContext<'_>>, run: &Run<'_>) {
        let login = self.waiting.lock().get(run.subject).cloned();
        for entry in run.entries {
            let payload = &run.body(entry)[entry.header_len as usize..];
            if let Some(login) = &login
                && payload.len() <= MAX_ANSWER_BYTES
                && let Ok(slot) = login.try_reserve()
            {
                slot.send(payload.to_vec());
            } else {
                self.counts.ignored_answers.fetch_add(1, Ordering::Relaxed);
                tracing::debug!("auth callout: ignored a late, surplus or oversized answer");
            }
        }
    }

    fn is_shared(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use mainstem_core::account::Accounts;

    use super::*;

    #[test]
    fn waiting_logins_are_bounded_until_one_ends() {
        let inbox = Inbox::open(Accounts::default().global(), &Arc::default());
        let mut replies: Vec<_> = (0..=MAX_PENDING_LOGINS)
            .map_while(|_| inbox.new_reply())
            .collect();
        assert_eq!(replies.len(), MAX_PENDING_LOGINS);
        replies.pop();
        assert!(inbox.new_reply().is_some());
    }
}
