//! Storage for bridges beyond their sessions: retained messages, a private table, events and undeliverable messages.

use std::collections::HashSet;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use front_common::address;
use mainstem_core::subject;
use mainstem_message::mqtt::{self, Envelope};
use mainstem_mqtt_store::lookup::PageSize;
use mainstem_mqtt_store::message::RETAINED_FLAG;
use mainstem_mqtt_store::store::{AccountStreams, BRIDGES, MESSAGES, RETAINED, Store};
use mainstem_mqtt_store::subscription::Subjects;
use mainstem_record::Origin;
use mainstem_routing::{Message, Undeliverable};
use mainstem_streams::command::Conditions;
use mainstem_streams::{Error, StreamRef};
use tokio::sync::OnceCell;
use wire_mqtt::{Property, Version};

use crate::connection::in_process::principal;
use crate::consume::message::DeliveryOptions;
use crate::consume::message::Encode;
use crate::front::Front;
use crate::session::client::Alias;

/// Called with a sequence and the bytes stored under it.
type Visitor<'a> = dyn FnMut(u64, &[u8]) + Send + 'a;

/// One bridge's access to its account's streams. Every call fails while they are unavailable.
pub struct BridgeStore {
    store: Arc<Store>,
    account_streams: Arc<AccountStreams>,
    bridge: String,
    /// The stream that holds the bridges' rows.
    table: OnceCell<StreamRef>,
}

impl Front {
    /// Opens a bridge's storage. Returns `None` if the account has no streams.
    #[crate::boxed]
    pub async fn bridge_store(&self, account: &str, bridge: &str) -> Result<Option<BridgeStore>, Error> {
        let Some(store) = self.store_for(account) else {
            return Ok(None);
        };
        let account_streams = store
            .account_streams(&self.node.accounts.get_or_create(account))
            .await?;
        Ok(Some(BridgeStore {
            store,
            account_streams,
            bridge: bridge.to_owned(),
            table: OnceCell::new(),
        }))
    }

    /// Publishes a QoS 0 message of the broker's own. With `retain`, call [`BridgeStore::retain`] first.
    pub fn publish_event(&self, account: &str, topic: &str, payload: &[u8], retain: bool) {
        let subject = subject_of("", topic);
        let headers = event_headers(retain);
        let message = Message {
            origin: Origin::MQTT,
            subject: &subject,
            headers: &headers,
            payload,
            ..Message::default()
        };
        mainstem_routing::inject(&self.node, &self.node.accounts.get_or_create(account), &message);
    }
}

impl BridgeStore {
    fn account(&self) -> &str {
        &self.account_streams.account.name
    }

    /// Visits the matching retained messages as MQTT 5 PUBLISH packets. A leading wildcard matches `$` topics too. Returns the topics
    /// whose messages are damaged.
    pub async fn visit_retained(
        &self,
        filters: &[String],
        visit: &mut Visitor<'_>,
    ) -> Result<HashSet<String>, Error> {
        let principal = principal(Arc::clone(&self.account_streams.account));
        let subjects = filters
            .iter()
            .filter_map(|filter| Subjects::parse(filter, subject::MAX_TOKENS));
        let subjects: Vec<_> = subjects.flat_map(|subjects| subjects.filters).collect();
        let mut last_page = None;
        let mut has_more = !subjects.is_empty();
        let mut packet = Vec::new();
        let mut unreadable = HashSet::new();
        while has_more {
            let (messages, page) = self
                .store
                .read_retained(
                    &self.account_streams,
                    &subjects,
                    last_page.as_ref(),
                    PageSize::default(),
                )
                .await?;
            for message in messages {
                packet.clear();
                let delivery = DeliveryOptions {
                    retain: true,
                    qos: message.qos,
                    ..DeliveryOptions::default()
                };
                if message
                    .encode(
                        self.store.streams.clock(),
                        &principal,
                        &mut packet,
                        (Version::V5, Alias::None),
                        &delivery,
                        (1, false),
                    )
                    .is_ok()
                {
                    visit(message.seq & !RETAINED_FLAG, &packet);
                }
            }
            has_more = page.has_more;
            unreadable.extend(Store::unreadable_topics(&page));
            last_page = Some(page);
        }
        Ok(unreadable)
    }

    /// Sets a retained value without publishing it.
    #[crate::boxed]
    pub async fn retain(&self, topic: &str, payload: &[u8]) -> Result<(), Error> {
        let subject = subject_of(RETAINED.prefix, topic);
        let headers = event_headers(true);
        let stored = self.store.publish(
            &self.account_streams.retained,
            &subject,
            (&headers, payload),
            Conditions::default(),
        );
        stored.await.map(drop)
    }

    /// The sequence of the last message stored for any session; see [`Front::has_delivered`].
    #[crate::boxed]
    pub async fn last_message_seq(&self) -> Result<u64, Error> {
        self.store.last_seq_of(self.account(), &MESSAGES).await
    }

    /// Stores an undeliverable message for operators; see [`Routes`](mainstem_routing::Routes).
    pub async fn quarantine(
        &self,
        reason: &str,
        topic: &str,
        properties: Vec<Property<'_>>,
        payload: &[u8],
    ) -> Result<(), Error> {
        let headers = mqtt::encode(Envelope::default(), properties.into_iter());
        let message = Message {
            origin: Origin::MQTT,
            headers: &headers,
            payload,
            ..Message::default()
        };
        let item = Undeliverable {
            source: "bridge",
            sender: &self.bridge,
            reason,
            topic,
            message,
        };
        self.account_streams.routes.quarantine(&item).await
    }

    /// Visits the bridge's rows, oldest first.
    pub async fn visit_rows(&self, visit: &mut Visitor<'_>) -> Result<(), Error> {
        match self.store.streams.look_up(self.account(), BRIDGES.name).await {
            Err(Error::StreamNotFound) => return Ok(()),
            found => drop(found?),
        }
        let filter = format!("{}{}.*", BRIDGES.prefix, hashed_token(&self.bridge));
        let mut rows = self.store.table(self.account(), &BRIDGES).scan(Some(&filter));
        while let Some(row) = rows.next().await? {
            visit(row.seq, &row.payload);
        }
        Ok(())
    }

    /// Replaces a row and returns its sequence.
    #[crate::boxed]
    pub async fn put_row(&self, key: &str, value: &[u8]) -> Result<u64, Error> {
        let open = || self.store.ensure_stream(self.account(), &BRIDGES);
        let table = self.table.get_or_try_init(open).await?;
        let subject = format!(
            "{}{}.{}",
            BRIDGES.prefix,
            hashed_token(&self.bridge),
            hashed_token(key)
        );
        let stored = self
            .store
            .publish(table, subject.as_bytes(), (b"", value), Conditions::default());
        Ok(stored.await?.seq)
    }

    #[crate::boxed]
    pub async fn remove_row(&self, seq: u64) {
        if seq > 0 {
            self.store.remove(self.account(), &BRIDGES, seq).await;
        }
    }
}

fn subject_of(prefix: &str, topic: &str) -> Vec<u8> {
    let mut subject = Vec::new();
    address::to_subject(topic.as_bytes(), &mut subject);
    [prefix.as_bytes(), &subject].concat()
}

fn event_headers(retain: bool) -> Vec<u8> {
    mqtt::encode(
        Envelope {
            retain,
            ..Envelope::default()
        },
        std::iter::empty(),
    )
}

fn hashed_token(name: &str) -> String {
    let hash = digest(&SHA256, name.as_bytes());
    format!(
        "{:x}",
        hash.as_ref()
            .first_chunk()
            .map_or(0, |half| u128::from_be_bytes(*half))
    )
}
