//! Going through the stream of sessions while it changes, with one piece of it in memory.

use mainstem_streams::StoredMessage;
use mainstem_streams::error::Error;

use crate::reading::Look;
use crate::store::{SESSIONS, Store};

/// A record that is replaced meanwhile is found at the end: it may come twice, and is never left out.
pub(crate) struct Records<'a> {
    store: &'a Store,
    account: &'a str,
    /// For the piece after this one; `None`: there is none.
    look: Option<Look>,
    piece: std::vec::IntoIter<StoredMessage>,
}

impl<'a> Records<'a> {
    /// Those of these subjects, or all. What was acknowledged before is among them.
    pub(crate) fn new(store: &'a Store, account: &'a str, subjects: Vec<Box<str>>) -> Self {
        let look = Look {
            subjects,
            is_fresh: true,
            ..Look::default()
        };
        Self {
            store,
            account,
            look: Some(look),
            piece: Vec::new().into_iter(),
        }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<StoredMessage>, Error> {
        loop {
            if let Some(stored) = self.piece.next() {
                return Ok(Some(stored));
            }
            let Some(look) = self.look.take() else {
                return Ok(None);
            };
            if !look.is_fresh {
                tokio::task::yield_now().await;
            }
            let piece = self.store.look(self.account, &SESSIONS, &look).await?;
            self.look = piece.is_cut.then_some(Look {
                from: piece.next,
                is_fresh: false,
                ..look
            });
            self.piece = piece.messages.into_iter();
        }
    }

    /// Whether there is a session among them.
    pub(crate) async fn has_any(mut self) -> Result<bool, Error> {
        while let Some(stored) = self.next().await? {
            if !stored.payload.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
