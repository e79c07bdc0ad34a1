//! An index of the stored sessions that subscribe to a subject. Only AMQP's `mandatory` flag, the flow view and spans need it,
//! so it is built on first use.

use std::collections::{BTreeMap, BTreeSet};

use mainstem_core::interest::{Trie, Value};
use mainstem_streams::table::{Query, Table};
use mainstem_streams::{Error, StoredMessage};

use super::filters_of;
use crate::journal;

#[derive(Default)]
pub(super) struct Index {
    /// May contain subscriptions that have ended.
    trie: Trie<Subscriptions>,
    next_seq: u64,
    inserted: usize,
    /// The index is rebuilt after this many insertions, which drops the ended subscriptions that no lookup has visited.
    rebuild_at: Option<usize>,
}

/// Pairs of session subject and filter.
#[derive(Clone, Default)]
struct Subscriptions(BTreeSet<(String, Vec<u8>)>);

impl Value for Subscriptions {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Index {
    /// The rows of up to `limit` matching sessions.
    pub(super) async fn find(
        &mut self,
        sessions: Table<'_>,
        subject: &[u8],
        limit: usize,
    ) -> Result<Vec<StoredMessage>, Error> {
        self.refresh(sessions).await?;
        let mut rows = BTreeMap::new();
        while rows.len() < limit {
            let mut found = None;
            self.trie.visit(subject, &mut |subscriptions| {
                found = found.or_else(|| {
                    subscriptions
                        .0
                        .iter()
                        .find(|(session, _)| !rows.contains_key(session))
                });
            });
            let Some(subscription) = found.cloned() else { break };
            let (session, filter) = &subscription;
            if let Some(row) = journal::get(sessions, session)
                .await?
                .filter(|row| filters_of(row).contains(filter))
            {
                rows.insert(session.clone(), row);
            } else {
                self.trie
                    .update(filter, |subscriptions| subscriptions.0.remove(&subscription));
            }
        }
        Ok(rows.into_values().collect())
    }

    async fn refresh(&mut self, sessions: Table<'_>) -> Result<(), Error> {
        if self.rebuild_at.is_some_and(|limit| self.inserted > limit) {
            *self = Self::default();
        }
        loop {
            let page = sessions
                .read(&Query {
                    from: self.next_seq,
                    is_fresh: true,
                    ..Query::default()
                })
                .await?;
            for row in &page.messages {
                for filter in filters_of(row) {
                    let subscription = (journal::session_of(row), filter.clone());
                    self.inserted += usize::from(self.trie.update(&filter, |all| all.0.insert(subscription)));
                }
            }
            self.next_seq = page.next;
            if !page.has_more {
                self.rebuild_at.get_or_insert(2 * self.inserted + 4096);
                return Ok(());
            }
            tokio::task::yield_now().await;
        }
    }
}
