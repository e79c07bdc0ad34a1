//! Schema ID validation: a topic may require that keys or values name a schema that is registered for it.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use foldhash::HashMap;
use futures_util::future::BoxFuture;
use mainstem_routing::{RouteSource, Router, Routes};
use mainstem_schema_registry::{ExpectedSubject, Follower, SchemaId, Validator};
use mainstem_streams::Error;
use tokio::runtime::Handle;
use wire_kafka::{ErrorCode, NextRecord};

use crate::records::{MAX_RECORD_ERRORS, Refusal, decode};
use crate::scope::Scope;
use crate::settings;
use crate::topic::Topic;

/// Minimum interval between the registry catch-ups that refused messages trigger.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);
const ID_HEADERS: [&[u8]; 2] = [b"__key_schema_id", b"__value_schema_id"];

/// The expected schemas of the key and of the value.
#[derive(Clone)]
struct SchemaRules([Option<ExpectedSubject>; 2]);

/// The schema IDs of a key and a value. The outer `None` means null or not validated; the inner one, no valid ID.
type RecordSchemaIds = [Option<Option<SchemaId>>; 2];

impl SchemaRules {
    fn for_topic(topic: &Topic) -> Option<Self> {
        let [key, value] = settings::schema_strategies(&topic.config)?;
        Some(Self([(key, "key"), (value, "value")].map(|(strategy, part)| {
            Some(ExpectedSubject::new(strategy?, &topic.name, part))
        })))
    }

    /// Extracts the schema IDs of a record's key and value (`parts`). As in Confluent's deserializers, an ID in a header takes
    /// precedence over one in the data's prefix.
    fn ids<'a>(
        &self,
        mut parts: [Option<&'a [u8]>; 2],
        headers: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    ) -> RecordSchemaIds {
        for (name, value) in headers {
            if let Some(part) = ID_HEADERS.iter().position(|header| *header == name) {
                parts[part] = parts[part].and(Some(value));
            }
        }
        [0, 1].map(|part| {
            self.0[part]
                .as_ref()
                .and(parts[part])
                .map(|data| SchemaId::split(data).ok().map(|(id, _)| id))
        })
    }

    fn accept(&self, validator: &Validator, ids: RecordSchemaIds) -> bool {
        let mut checked = self
            .0
            .iter()
            .zip(ids)
            .filter_map(|(expectation, id)| expectation.as_ref().zip(id));
        checked.all(|(expectation, id)| id.is_some_and(|id| validator.accepts(expectation, id)))
    }
}

/// Refuses a produced batch if any of its records is invalid.
pub(crate) async fn check_batch(scope: &Scope<'_>, topic: &Topic, batch: &[u8]) -> Result<(), Refusal> {
    let Some(rules) = SchemaRules::for_topic(topic) else {
        return Ok(());
    };
    let reading = rules.clone();
    let by_ids = decode::decode_bounded(&scope.store.streams, batch, move |data, limit| {
        let mut by_ids: HashMap<RecordSchemaIds, Vec<i32>> = HashMap::default();
        decode::read(data, limit, &mut |number, seen| {
            let ids = match seen {
                NextRecord::Record(record) => {
                    let headers = record
                        .headers()
                        .map(|header| (header.name, header.value.unwrap_or_default()));
                    reading.ids([record.key, record.value], headers)
                }
                NextRecord::TooLarge => [Some(None); 2],
            };
            by_ids.entry(ids).or_default().push(number as i32);
            ControlFlow::Continue(())
        })?;
        Ok(by_ids)
    });
    let mut invalid = by_ids.await??;
    let validator = scope.store.schema_registry().validator(scope.account());
    // Producers retry after `NOT_ENOUGH_REPLICAS`.
    let unavailable =
        |error: mainstem_schema_registry::Error| Refusal::new(ErrorCode::NOT_ENOUGH_REPLICAS, error.message);
    validator.refresh().await.map_err(unavailable)?;
    invalid.retain(|ids, _| !rules.accept(&validator, *ids));
    // Another node may just have registered the schema.
    if invalid.keys().any(|ids| !ids.contains(&Some(None))) {
        validator.catch_up().await.map_err(unavailable)?;
        invalid.retain(|ids, _| !rules.accept(&validator, *ids));
    }
    if invalid.is_empty() {
        return Ok(());
    }
    let mut records: Vec<_> = invalid.into_values().flatten().collect();
    records.sort_unstable();
    records.truncate(MAX_RECORD_ERRORS);
    Err(Refusal {
        records,
        ..Refusal::new(ErrorCode::INVALID_RECORD, Error::SchemaViolation.to_string())
    })
}

/// Validates the messages that `mainstem.from` captures. It cannot wait, so it relies on the routing table's lease.
pub(crate) struct CaptureCheck {
    rules: SchemaRules,
    follower: Follower,
    routes: Weak<Routes>,
    runtime: Handle,
    is_refreshing: Arc<AtomicBool>,
}

impl CaptureCheck {
    pub(crate) fn new(router: &Router, account: &str, validator: Validator, topic: &Topic) -> Option<Self> {
        let check = Self {
            rules: SchemaRules::for_topic(topic)?,
            follower: validator.follow(),
            routes: Arc::downgrade(&router.routes(account)),
            runtime: router.runtime().clone(),
            is_refreshing: Arc::default(),
        };
        check.refresh();
        Some(check)
    }

    pub(crate) fn check(&self, headers: &[u8], payload: &[u8]) -> Result<(), Error> {
        let record = mainstem_message::kafka::decode(headers);
        let is_loaded = self.follower.is_loaded();
        let headers = record.headers.iter().map(|(name, value)| (&**name, &**value));
        if self.rules.accept(
            &self.follower,
            self.rules.ids([record.key.as_deref(), Some(payload)], headers),
        ) {
            return Ok(());
        }
        self.refresh();
        Err(if is_loaded {
            Error::SchemaViolation
        } else {
            Error::NotAvailable
        })
    }

    /// Renews the routing table's lease in the background, which also catches up the schema registry. Publishes without an
    /// acknowledgement do not renew it themselves.
    fn refresh(&self) {
        if let Some(routes) = self.routes.upgrade()
            && !self.is_refreshing.swap(true, Ordering::AcqRel)
        {
            let is_refreshing = Arc::clone(&self.is_refreshing);
            self.runtime.spawn(async move {
                let _ = routes.ready().await;
                tokio::time::sleep(REFRESH_INTERVAL).await;
                is_refreshing.store(false, Ordering::Release);
            });
        }
    }
}

/// Puts the registry under the routing table's lease while the account has a [`CaptureCheck`].
pub(crate) struct SchemaSource(pub(crate) Validator);

impl RouteSource for SchemaSource {
    fn is_loaded(&self) -> bool {
        !self.0.is_followed() || self.0.is_loaded()
    }

    fn catch_up(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async {
            if self.0.is_followed() {
                self.0.catch_up().await.map_err(|_| Error::NotAvailable)
            } else {
                Ok(())
            }
        })
    }
}
