//! Metrics of the queues that this node leads. Summing them over all nodes gives the cluster's totals.

use std::cmp::Reverse;

use mainstem_monitoring::metrics::Family;
use mainstem_queues::{Backend, Counts, name_of};
use mainstem_streams::{LeaderLocation, StreamRef};

/// Subject filter that selects the streams of queues.
const SUBJECTS: &str = "$QUEUE.>";

/// Maximum number of queues counted per scrape, taken in order of account and name.
const MAX_QUEUES: usize = 10_000;
/// Maximum number of queues with their own time series, fullest first.
const MAX_LABELED: usize = 1_000;
const PAGE_SIZE: usize = 1_000;

#[derive(Default)]
struct Totals {
    queues: u64,
    omitted: u64,
    counts: Counts,
    /// Excludes stream queues, which keep consumed messages and so have no backlog.
    by_queue: Vec<(StreamRef, Counts)>,
}

pub(crate) async fn families(store: &Backend) -> Vec<Family> {
    let totals = collect_totals(store).await;
    let gauge =
        |name: &'static str, help: &'static str, value: u64| Family::gauge(name, help).with(&[], value);
    let suspended = Family::gauge(
        "mainstem_suspended_routes",
        "Routes suspended on this node because their owners lost permission, by kind.",
    );
    let counts = store.queues.suspended_counts().into_iter();
    let mut families = vec![
        counts.fold(suspended, |family, (kind, count)| {
            family.with(&[("kind", kind)], count as u64)
        }),
        gauge("mainstem_queues", "Queues that this node leads.", totals.queues),
        gauge(
            "mainstem_queue_left_out",
            "Queues led by this node that are omitted from the totals because there are too many.",
            totals.omitted,
        ),
        gauge(
            "mainstem_queue_ready_messages",
            "Queue messages ready for delivery.",
            totals.counts.ready,
        ),
        gauge(
            "mainstem_queue_unacknowledged_messages",
            "Queue messages delivered but not acknowledged.",
            totals.counts.unacked,
        ),
        gauge(
            "mainstem_queue_redelivered_messages",
            "Unacknowledged queue messages that were delivered more than once.",
            totals.counts.redelivered,
        ),
        gauge(
            "mainstem_queue_consumers",
            "Queue consumers.",
            totals.counts.readers,
        ),
    ];
    families.extend(per_queue(totals.by_queue));
    families
}

fn per_queue(mut queues: Vec<(StreamRef, Counts)>) -> [Family; 3] {
    let mut ready = Family::gauge("mainstem_queue_depth", "Messages ready for delivery in a queue.");
    let mut inflight = Family::gauge(
        "mainstem_queue_inflight_messages",
        "Messages of a queue that are delivered but not acknowledged.",
    );
    let mut consumers = Family::gauge("mainstem_queue_attached_consumers", "Consumers of a queue.");
    // A stable sort, so that ties select the same queues in every scrape.
    queues.sort_by_key(|(_, counts)| Reverse(counts.ready + counts.unacked));
    for (stream, counts) in queues.iter().take(MAX_LABELED) {
        let name = name_of(stream);
        let labels: [(&str, &str); 2] = [("account", stream.account()), ("queue", &name)];
        ready.add(&labels, counts.ready);
        inflight.add(&labels, counts.unacked);
        consumers.add(&labels, counts.readers);
    }
    [ready, inflight, consumers]
}

async fn collect_totals(store: &Backend) -> Totals {
    let mut totals = Totals::default();
    for account in store.streams.accounts() {
        let mut offset = 0;
        loop {
            let names = store
                .streams
                .stream_names(&account, Some(SUBJECTS), offset, PAGE_SIZE);
            if names.items.is_empty() {
                break;
            }
            offset += names.items.len();
            for name in &names.items {
                let Ok(stream) = store.streams.find(&account, name) else {
                    continue;
                };
                if store.streams.cluster().leader_location(&stream) != LeaderLocation::Local {
                    continue;
                }
                totals.queues += 1;
                if totals.queues > MAX_QUEUES as u64 {
                    totals.omitted += 1;
                } else if let Ok(counts) = store.queues.local_counts(&stream).await {
                    totals.counts.add(counts);
                    if !store.queues.is_stream_queue(&stream) {
                        totals.by_queue.push((stream, counts));
                    }
                }
            }
        }
    }
    totals
}
