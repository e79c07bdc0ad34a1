//! Statistics that only this API reports: exchange traffic, redeliveries, and the timestamps of queues' first messages.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstem_core::auth::WildcardScope;
use mainstem_message::amqp::DecodedMessage;
use mainstem_queues::{QueueDeclaration, stream_name_of};
use mainstem_streams::{LeaderLocation, Streams};
use serde::{Deserialize, Serialize};
use wire_amqp::Properties;

use super::request::{Request, Vhost};
use crate::calls::NodeCall;
use crate::{Result, Service};

/// Maximum number of queues whose first message is read per request, because each is a storage read. `HEADS_TIME_BUDGET` limits
/// the time.
const MAX_HEADS: usize = 1000;
const HEADS_TIME_BUDGET: Duration = Duration::from_millis(500);

#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Activity {
    /// Counts of published messages and routed copies, by exchange.
    pub(super) exchanges: HashMap<String, (u64, u64)>,
    pub(super) redeliveries: HashMap<String, u64>,
    pub(super) head_timestamps: HashMap<String, u64>,
}

impl Activity {
    /// Sums the nodes' counters, and fetches the first message's timestamp for each of `queues` that the actor may read without
    /// restriction.
    pub(super) async fn gather(request: &Request, vhost: &Vhost, mut queues: Vec<String>) -> Result<Self> {
        let store = request.service.store()?;
        let principal = vhost.actor.principal();
        let mut sum = Self::default();
        let is_wanted =
            request.wants("head_message_timestamp") && !principal.denies_any(b">", WildcardScope::Topics);
        queues.truncate(if is_wanted { MAX_HEADS } else { 0 });
        queues.retain(|name| {
            store
                .queues
                .check_subscription(principal, &QueueDeclaration::named(name))
                .is_ok()
        });
        if queues.is_empty() && !request.wants("message_stats") {
            return Ok(sum);
        }
        let account = principal.account().name.clone();
        for part in request
            .service
            .cluster_query()?
            .call_all(&CollectActivity { account, queues })
            .await
        {
            for (name, (published, routed)) in part.exchanges {
                let totals = sum.exchanges.entry(name).or_default();
                *totals = (totals.0 + published, totals.1 + routed);
            }
            for (name, count) in part.redeliveries {
                *sum.redeliveries.entry(name).or_default() += count;
            }
            sum.head_timestamps.extend(part.head_timestamps);
        }
        Ok(sum)
    }
}

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct CollectActivity {
    account: String,
    queues: Vec<String>,
}

impl NodeCall for CollectActivity {
    const NAME: &'static str = "rabbitmq.activity";
    type Reply = Activity;

    async fn run(self, service: &Service) -> Result<Activity> {
        let account = service.node.accounts.get_or_create(&self.account);
        let start = Instant::now();
        let [exchanges, redeliveries] =
            [&account.exchanges, &account.redeliveries].map(|counters| counters.snapshot(start).into_iter());
        let mut activity = Activity {
            exchanges: exchanges
                .map(|(name, totals)| (name, (totals.produced, totals.routed)))
                .collect(),
            redeliveries: redeliveries
                .map(|(name, totals)| (name, totals.consumed))
                .collect(),
            head_timestamps: HashMap::new(),
        };
        let Ok(store) = service.store() else {
            return Ok(activity);
        };
        for queue in self.queues {
            if start.elapsed() < HEADS_TIME_BUDGET
                && let Some(timestamp) = head_timestamp(&store.streams, &self.account, &queue).await
            {
                activity.head_timestamps.insert(queue, timestamp);
            }
        }
        Ok(activity)
    }
}

/// The `timestamp` property of the oldest message, if this node leads the queue.
async fn head_timestamp(streams: &Arc<Streams>, account: &str, queue: &str) -> Option<u64> {
    let stream = stream_name_of(queue);
    streams
        .cluster()
        .leader_location_by_name(account, &stream)
        .filter(|location| *location == LeaderLocation::Local)?;
    let head = streams
        .reads()
        .tail(account, &stream, 1)
        .ok()?
        .try_next(1)
        .await
        .ok()?
        .pop()?;
    Properties::parse(&DecodedMessage::read(&head.headers, queue).properties)
        .ok()?
        .timestamp
}
