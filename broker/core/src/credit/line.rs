//! Credit for a task that reads stored messages piece by piece, and sends them to one inbox.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Notify;

use super::{Advance, Credit, Demand};
use crate::account::Account;
use crate::node::Node;

/// The size of a full piece of small messages.
const PIECE_BYTES: usize = 512 << 10;

/// The advance taken for a piece, which is often much smaller than a full one.
const ADVANCE_BYTES: usize = PIECE_BYTES / 2;

/// A task's credit with one inbox. For each piece: acquire, read, inject, release.
pub struct CreditLine {
    node: Arc<Node>,
    account: Arc<Account>,
    inbox: Bytes,
    advance: Option<Advance>,
    credit: Option<Credit>,
    /// The reader was behind at the last request, so it gets no advance.
    was_blocked: bool,
    /// Predicts the size of large messages, which is unknown until they are read.
    last_piece_bytes: usize,
}

impl CreditLine {
    pub fn new(node: &Arc<Node>, account: &Arc<Account>, inbox: &Bytes) -> Self {
        Self {
            node: Arc::clone(node),
            account: Arc::clone(account),
            inbox: inbox.clone(),
            advance: None,
            credit: None,
            was_blocked: false,
            last_piece_bytes: 0,
        }
    }

    /// Acquires credit for a piece if that needs no waiting.
    pub fn try_acquire(&mut self) -> bool {
        if !self.was_blocked {
            self.advance = self.node.take_advance(ADVANCE_BYTES);
        }
        self.advance.is_some()
    }

    /// Waits until the inbox's subscribers have room for a piece.
    pub async fn acquire(&mut self) {
        if self.try_acquire() {
            return;
        }
        let answered = Arc::new(Notify::new());
        let notify = Arc::clone(&answered);
        let wake = move || notify.notify_one();
        let bytes = PIECE_BYTES.max(self.last_piece_bytes);
        let credit =
            self.node
                .request_credit(&self.account.name, &self.inbox, Demand::new(bytes, bytes), wake);
        while credit.granted_bytes() == 0 {
            answered.notified().await;
        }
        self.was_blocked = credit.was_blocked();
        self.credit = Some(credit);
    }

    /// Ends a piece, after `sent_bytes` were injected.
    pub fn release(&mut self, sent_bytes: usize) {
        self.credit = None;
        self.last_piece_bytes = sent_bytes;
        if self.advance.take().is_some() {
            self.node.report_sent(&self.account.name, &self.inbox, sent_bytes);
        }
    }
}
