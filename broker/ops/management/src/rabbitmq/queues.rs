//! Queues, with their counts and rates.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_queues::{policy_of, stream_name_of};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::activity::Activity;
use super::list::{Listing, PageRequest};
use super::rates::{MIN_SAMPLE_SPAN, add_counter};
use super::request::{Fields, Request, Vhost};
use super::{Reply, merged, no_content, put_response};
use crate::model::{ListQuery, NewQueue, Queue, QueueCounts};
use crate::{Kind, Result};

/// Maximum number of queues in a list that is read a second time to obtain its first rates.
const MAX_RESAMPLED_QUEUES: usize = 500;

pub(super) struct Row<'a> {
    vhost: &'a Vhost,
    pub(super) queue: Queue,
    pub(super) rates: Option<[f64; 3]>,
}

impl<'a> Row<'a> {
    pub(super) fn new(request: &Request, vhost: &'a Vhost, queue: Queue) -> Self {
        let counters = queue
            .counts
            .as_ref()
            .map(|counts| [counts.published, counts.delivered, counts.settled]);
        let rates = counters.and_then(|counters| {
            request.rates.observe(
                &vhost.actor.account().name,
                ("queue", &queue.name),
                Instant::now(),
                counters,
            )
        });
        Self { vhost, queue, rates }
    }
}

/// If some rows have no rates yet, sleeps until a second sample will yield them, and returns `true` to make the caller read
/// again. Reporting a rate of zero would make an autoscaler scale down.
async fn await_rates(request: &Request, rows: &[Row<'_>]) -> bool {
    let lacks_rates = |row: &Row<'_>| {
        row.rates.is_none()
            && row
                .queue
                .counts
                .as_ref()
                .is_some_and(|counts| counts.published > 0)
    };
    let must_wait =
        request.wants("message_stats") && rows.len() <= MAX_RESAMPLED_QUEUES && rows.iter().any(lacks_rates);
    if must_wait {
        sleep(MIN_SAMPLE_SPAN).await;
    }
    must_wait
}

pub(super) async fn list(request: Request) -> Reply {
    let listing = request.listing()?;
    let vhosts = request.vhosts()?;
    // If the requested order is the service's own, only the queues on the page need to be read.
    let is_in_order = !request.flag("sort_reverse")
        && request
            .query("sort")
            .is_none_or(|key| key == "name" && vhosts.len() == 1);
    let window = if is_in_order { listing.window() } else { None };
    let mut found = read_rows(&request, &vhosts, &listing, window).await?;
    if await_rates(&request, &found.rows).await {
        found = read_rows(&request, &vhosts, &listing, window).await?;
    }
    let QueueRows {
        rows,
        filtered,
        total,
    } = found;
    if request.query("name").is_some() && window.is_some() {
        rows.iter().try_for_each(require_counts)?;
    }
    let render = renderer(&request, &vhosts, fetch_activities(&request, &rows).await?)?;
    let items = rows.iter().map(render);
    Ok(match window {
        Some(_) => listing.page(items.map(|item| listing.encode(item)).collect(), filtered, total)?,
        None => listing.respond(items)?,
    })
}

struct QueueRows<'a> {
    rows: Vec<Row<'a>>,
    /// The number of queues that match the name filter, on all pages.
    filtered: usize,
    /// The number of queues before filtering. Counted only for a paged read.
    total: usize,
}

/// Returns the rows in `window`, or all rows, with the counts of matching queues and of all queues.
async fn read_rows<'a>(
    request: &Request,
    vhosts: &'a [Vhost],
    listing: &Listing<'_>,
    window: Option<PageRequest>,
) -> Result<QueueRows<'a>> {
    let mut rows = Vec::new();
    let mut filtered = 0;
    let mut total = 0;
    for vhost in vhosts {
        let slice = |offset, limit| ListQuery {
            offset,
            limit: Some(limit),
            ..ListQuery::default()
        };
        let page = match window {
            Some(window) => {
                total += request.service.queues(&vhost.actor, &slice(0, 1)).await?.total;
                request
                    .service
                    .queues_where(
                        &vhost.actor,
                        &slice(window.offset().saturating_sub(filtered), window.size),
                        &|name| listing.matches(name),
                    )
                    .await?
            }
            None => request.service.queues(&vhost.actor, &ListQuery::all()).await?,
        };
        filtered += page.total;
        let remaining = window.map_or(usize::MAX, |window| window.size - rows.len());
        rows.extend(
            page.items
                .into_iter()
                .take(remaining)
                .map(|queue| Row::new(request, vhost, queue)),
        );
    }
    Ok(QueueRows {
        rows,
        filtered,
        total,
    })
}

/// Fails if a queue has no counts. Autoscalers, which query queues by name or pattern, would treat missing counts as an empty
/// queue.
fn require_counts(row: &Row<'_>) -> Result<()> {
    match row.queue.counts {
        Some(_) => Ok(()),
        None => Err(Kind::Unavailable.with(format!("queue {:?} has no leader", row.queue.name))),
    }
}

pub(super) async fn show(request: Request) -> Reply {
    let vhosts = [request.vhost()?];
    let name = request.path("queue");
    let [vhost] = &vhosts;
    let mut row = Row::new(&request, vhost, request.service.queue(&vhost.actor, name).await?);
    if await_rates(&request, std::slice::from_ref(&row)).await {
        row = Row::new(&request, vhost, request.service.queue(&vhost.actor, name).await?);
    }
    require_counts(&row)?;
    let activities = fetch_activities(&request, std::slice::from_ref(&row)).await?;
    Ok(request.respond_with(renderer(&request, &vhosts, activities)?(&row)))
}

/// Fetches the activity of each virtual host. Rows of the same virtual host must be adjacent.
async fn fetch_activities(request: &Request, mut rows: &[Row<'_>]) -> Result<HashMap<String, Activity>> {
    let mut all = HashMap::new();
    while let Some(Row { vhost, .. }) = rows.first() {
        let (own, rest) = rows.split_at(rows.partition_point(|row| row.vhost.name == vhost.name));
        let has_messages = |row: &&Row<'_>| row.queue.stats.as_ref().is_some_and(|stats| stats.messages > 0);
        let queues = own
            .iter()
            .filter(has_messages)
            .map(|row| row.queue.name.clone())
            .collect();
        all.insert(
            vhost.name.clone(),
            Activity::gather(request, vhost, queues).await?,
        );
        rows = rest;
    }
    Ok(all)
}

fn renderer(
    request: &Request,
    vhosts: &[Vhost],
    activities: HashMap<String, Activity>,
) -> Result<impl Fn(&Row<'_>) -> Value + use<>> {
    let store = request.service.store()?;
    let mut policies = HashMap::new();
    for vhost in vhosts {
        for policy in request.service.policies(&vhost.actor)? {
            policies.insert(
                (vhost.name.clone(), Some(policy.name.to_string())),
                policy.definition,
            );
        }
    }
    let samples = Arc::clone(&request.rates);
    Ok(move |Row { vhost, queue, rates }: &Row<'_>| {
        let mut item = definition(vhost, queue);
        item["exclusive"] = json!(queue.exclusive);
        if !queue.ignored_arguments.is_empty() {
            item["ignored_arguments"] = json!(queue.ignored_arguments);
        }
        item["policy"] = json!(queue.policy);
        item["effective_policy_definition"] = json!(
            policies
                .get(&(vhost.name.clone(), queue.policy.clone()))
                .cloned()
                .unwrap_or_default()
        );
        item["state"] = json!(if queue.counts.is_some() { "running" } else { "down" });
        if queue.kind == "quorum"
            && let Some(config) = store
                .streams
                .config(&vhost.actor.account().name, &stream_name_of(&queue.name))
        {
            item["delivery_limit"] = policy_of(&config)
                .max_deliver
                .map_or(json!("unlimited"), |deliveries| {
                    json!(deliveries.saturating_sub(1))
                });
        }
        let (Some(stats), Some(counts)) = (&queue.stats, &queue.counts) else {
            return item;
        };
        item["node"] = json!(stats.leader);
        item["message_bytes"] = json!(stats.bytes);
        item["consumers"] = json!(counts.consumers);
        item["message_stats"] = message_stats(counts, rates.unwrap_or_default());
        if let Some(activity) = activities.get(&vhost.name) {
            let account = &vhost.actor.account().name;
            let count = activity.redeliveries.get(&queue.name).copied();
            let rate = count.and_then(|count| {
                samples.observe(
                    account,
                    ("redeliveries", &queue.name),
                    Instant::now(),
                    [count, 0, 0],
                )
            });
            add_counter(
                &mut item["message_stats"],
                "redeliver",
                count.unwrap_or(0),
                rate.unwrap_or_default()[0],
            );
            item["head_message_timestamp"] = json!(activity.head_timestamps.get(&queue.name));
        }
        if let Some(time) = stats.last_time.as_ref().max(counts.last_delivery.as_ref())
            && rates.iter().flatten().all(|rate| *rate == 0.0)
        {
            item["idle_since"] = json!(time);
        }
        merged(item, message_counts(counts))
    })
}

pub(super) fn message_counts(counts: &QueueCounts) -> Value {
    json!({ "messages": counts.ready + counts.unacknowledged, "messages_ready": counts.ready, "messages_unacknowledged": counts.unacknowledged })
}

pub(super) fn message_stats(counts: &QueueCounts, [published, delivered, settled]: [f64; 3]) -> Value {
    let mut stats = json!({});
    for (name, count, rate) in [
        ("publish", counts.published, published),
        ("deliver", counts.delivered, delivered),
        ("deliver_get", counts.delivered, delivered),
        ("ack", counts.settled, settled),
    ] {
        add_counter(&mut stats, name, count, rate);
    }
    stats
}

pub(super) fn definition(vhost: &Vhost, queue: &Queue) -> Value {
    json!({
        "name": queue.name,
        "vhost": vhost.name,
        "type": queue.kind,
        "durable": queue.durable,
        "auto_delete": queue.auto_delete,
        "arguments": merged(json!(queue.arguments), json!({ "x-queue-type": queue.kind })),
    })
}

pub(super) fn parse(name: &str, fields: &Fields) -> Result<NewQueue> {
    Ok(NewQueue {
        name: name.to_owned(),
        durable: fields.flag("durable")?,
        auto_delete: fields.flag("auto_delete")?,
        arguments: fields.arguments()?,
    })
}

pub(super) async fn declare(request: Request, body: Bytes) -> Reply {
    let actor = request.vhost()?.actor;
    let queue = parse(request.path("queue"), &Fields::parse(&body)?)?;
    let before = request.service.queue(&actor, &queue.name).await;
    request.service.create_queue_leniently(&actor, queue).await?;
    Ok(put_response(&before))
}

pub(super) async fn delete(request: Request) -> Reply {
    let if_unused = request.flag("if-unused");
    let if_empty = request.flag("if-empty");
    request
        .service
        .delete_queue(
            &request.vhost()?.actor,
            request.path("queue"),
            if_unused,
            if_empty,
        )
        .await?;
    Ok(no_content())
}

pub(super) async fn purge(request: Request) -> Reply {
    request
        .service
        .purge_queue(&request.vhost()?.actor, request.path("queue"))
        .await?;
    Ok(no_content())
}
