//! Lists, pauses and deletes JetStream consumers. Each node reports the consumers of the streams that it leads.

use std::cmp::Ordering;
use std::sync::Arc;

use futures_util::future::join_all;
use mainstem_auth::Actor;
use mainstem_core::auth::Role;
use mainstem_streams::ConsumerInfo;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::calls::NodeCall;
use crate::catalog::EntryClass;
use crate::message_ops::parse_time;
use crate::model::{Consumer, ListQuery, Page, U64, time};
use crate::{Kind, Result, Service, version};

const SORT_KEYS: [&str; 3] = ["name", "lag", "unacknowledged"];
/// Number of consumers whose info is requested at once. The requests delay message delivery, so batches are small.
const DESCRIBE_BATCH: usize = 128;

impl Service {
    /// Lists consumers, except the broker's internal ones for queues, mirrors and sources.
    pub async fn consumers(
        &self,
        actor: &Actor,
        query: &ListQuery,
        stream: Option<&str>,
    ) -> Result<Page<Consumer>> {
        let key = query.sort_key(&SORT_KEYS)?;
        let mut cluster = self.cluster_query()?;
        let call = ListConsumers {
            account: actor.account().name.clone(),
            stream: stream.map(str::to_owned),
            name: None,
            query: query.clone(),
        };
        let replies = cluster.call_all(&call).await;
        let total = replies.iter().map(|(total, _)| total).sum();
        let mut all = replies.into_iter().flat_map(|(_, batch)| batch).collect();
        query.sort_and_truncate(&mut all, compare(query, key));
        Ok(Page {
            items: query.take_page(all),
            total,
            missing: cluster.missing,
        })
    }

    pub async fn consumer(&self, actor: &Actor, stream: &str, name: &str) -> Result<Consumer> {
        let mut cluster = self.cluster_query()?;
        let call = ListConsumers {
            account: actor.account().name.clone(),
            stream: Some(stream.to_owned()),
            name: Some(name.to_owned()),
            query: ListQuery::default(),
        };
        let found = cluster
            .call_all(&call)
            .await
            .into_iter()
            .find_map(|(_, mut batch)| batch.pop());
        found.ok_or_else(|| cluster.not_found("consumer", name))
    }

    /// Stops deliveries until an RFC 3339 time, or else until the consumer is resumed.
    pub async fn pause_consumer(
        &self,
        actor: &Actor,
        stream: &str,
        name: &str,
        until: Option<&str>,
    ) -> Result<()> {
        let work = async {
            // The JetStream API shortens a later deadline to the latest that it can store.
            let until_ns = until.map_or(Ok(u64::MAX), parse_time)?;
            if until_ns <= self.store()?.streams.wall_ns() {
                return Err(Kind::Invalid.with("the pause must end in the future"));
            }
            let body = json!({ "pause_until": time(until_ns) });
            self.call_consumer(actor, "CONSUMER.PAUSE", stream, name, &body)
                .await
        };
        actor
            .change(
                Role::Operator,
                "consumer.pause",
                &format!("{stream} {name}"),
                work,
            )
            .await
    }

    pub async fn resume_consumer(&self, actor: &Actor, stream: &str, name: &str) -> Result<()> {
        let work = self.call_consumer(actor, "CONSUMER.PAUSE", stream, name, &Value::Null);
        actor
            .change(
                Role::Operator,
                "consumer.resume",
                &format!("{stream} {name}"),
                work,
            )
            .await
    }

    /// Creates or updates a consumer. `config` is a consumer configuration in the format of the JetStream API.
    pub async fn write_consumer_config(
        &self,
        actor: &Actor,
        stream: &str,
        name: &str,
        config: &Value,
    ) -> Result<()> {
        let body = json!({ "stream_name": stream, "config": config });
        let work = self.call_consumer(actor, "CONSUMER.CREATE", stream, name, &body);
        actor
            .change(
                Role::Administrator,
                "consumer.put",
                &format!("{stream} {name}"),
                work,
            )
            .await
    }

    pub async fn delete_consumer(&self, actor: &Actor, stream: &str, name: &str) -> Result<()> {
        let work = self.call_consumer(actor, "CONSUMER.DELETE", stream, name, &Value::Null);
        actor
            .change(
                Role::Administrator,
                "consumer.delete",
                &format!("{stream} {name}"),
                work,
            )
            .await
    }

    /// Changes a consumer through the JetStream API, unless it is one of the broker's own.
    async fn call_consumer(
        &self,
        actor: &Actor,
        operation: &str,
        stream: &str,
        name: &str,
        body: &Value,
    ) -> Result<()> {
        let config = self.store()?.streams.config(&actor.account().name, stream);
        if config
            .is_some_and(|config| matches!(EntryClass::of(&config), EntryClass::Queue | EntryClass::Internal))
        {
            return Err(Kind::Conflict.with(format!("the broker manages the consumers of stream {stream:?}")));
        }
        // A pause is not part of the version, so it cannot overwrite an edit.
        let condition = match operation {
            "CONSUMER.PAUSE" => None,
            _ => actor.expected_version(),
        };
        if actor.expected_version().is_some() && condition.is_none() {
            version::check(
                actor,
                "consumer",
                name,
                self.current_consumer_version(actor, stream, name).await?,
            )?;
        }
        let changed = self
            .call_jetstream_if(actor, operation, &[stream, name], body, condition)
            .await;
        changed
            .map(drop)
            .map_err(|error| version::explain(actor, "consumer", name, error))
    }

    async fn current_consumer_version(&self, actor: &Actor, stream: &str, name: &str) -> Result<u64> {
        match self.consumer(actor, stream, name).await {
            Ok(found) => Ok(found.version.0),
            Err(error) if error.kind == Kind::NotFound => Ok(version::ABSENT),
            Err(error) => Err(error),
        }
    }
}

fn compare(query: &ListQuery, key: &str) -> impl Fn(&Consumer, &Consumer) -> Ordering {
    move |one, other| {
        let by_name = (&one.name, &one.stream).cmp(&(&other.name, &other.stream));
        let by_key = match key {
            "lag" => one.lag.cmp(&other.lag),
            "unacknowledged" => one.unacknowledged.cmp(&other.unacknowledged),
            _ => by_name,
        };
        query.apply_direction(by_key).then(by_name)
    }
}

/// Returns the number of matching consumers on the streams that a node leads, and the first ones in sort order.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct ListConsumers {
    account: String,
    stream: Option<String>,
    name: Option<String>,
    query: ListQuery,
}

impl NodeCall for ListConsumers {
    const NAME: &'static str = "consumers.list";
    type Reply = (usize, Vec<Consumer>);

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let Ok(store) = service.store() else {
            return Ok((0, Vec::new()));
        };
        let query = &self.query;
        let mut names = Vec::new();
        let key = query.sort_key(&SORT_KEYS)?;
        let matcher = query.matcher();
        store.streams.visit_led_streams(&self.account, |stream| {
            if self
                .stream
                .as_deref()
                .is_none_or(|wanted| wanted == &*stream.config.name)
                && EntryClass::of(&stream.config) != EntryClass::Queue
            {
                let consumers = stream
                    .visible_consumers()
                    .filter(|consumer| consumer.config.holder().is_none());
                names.extend(
                    consumers
                        .map(|consumer| (Arc::clone(&consumer.name), Arc::clone(&stream.config), stream.id)),
                );
            }
        });
        names.retain(|(name, stream, _)| {
            self.name.as_deref().is_none_or(|wanted| wanted == &**name)
                && (matcher.matches(name) || matcher.matches(&stream.name))
        });
        let total = names.len();
        let mut found = Vec::new();
        if key == "name" {
            query.sort_and_truncate(&mut names, |one, other| {
                query.apply_direction((&one.0, &one.1.name).cmp(&(&other.0, &other.1.name)))
            });
        }
        for batch in names.chunks(DESCRIBE_BATCH) {
            let requests: Vec<_> = batch
                .iter()
                .map(|(name, _, id)| store.streams.consumers().local_info(*id, name))
                .collect();
            let infos = join_all(requests).await;
            found.extend(
                infos
                    .iter()
                    .flatten()
                    .map(|info| consumer(info, store.streams.wall_ns())),
            );
        }
        query.sort_and_truncate(&mut found, compare(query, key));
        Ok((total, found))
    }
}

fn consumer(info: &ConsumerInfo, now_ns: u64) -> Consumer {
    let paused = info.config.pause_until_ns > now_ns;
    Consumer {
        stream: info.stream.to_string(),
        name: info.name.to_string(),
        durable: !info.config.durable.is_empty(),
        push: !info.config.deliver_subject.is_empty(),
        active: info.push_bound || info.num_waiting > 0,
        paused,
        paused_until: paused.then(|| time(info.config.pause_until_ns)),
        filters: info.config.filters().map(str::to_owned).collect(),
        version: U64(version::consumer(info.created_ns, &info.config)),
        lag: info.num_pending,
        unacknowledged: info.num_ack_pending as u64,
        redelivered: info.num_redelivered as u64,
        delivered: info.delivered.consumer,
        delivered_sequence: U64(info.delivered.stream),
        ack_floor: U64(info.ack_floor.stream),
        last_delivery: (info.delivered.last_active_ns > 0).then(|| time(info.delivered.last_active_ns)),
    }
}
