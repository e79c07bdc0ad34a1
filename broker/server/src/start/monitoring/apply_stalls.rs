//! The health check and metric for Raft groups that have stopped applying entries. Neither takes a lock such a group may hold.

use std::sync::Arc;

use mainstem_monitoring::metrics::{Family, MetricSource};
use mainstem_monitoring::{BoxFuture, Registry, Request, Unhealthy};

use crate::start::streams::CurrentStreams;

const METADATA_GROUP: u32 = 0;

struct ApplyStalls(CurrentStreams);

/// Registers the stall check and metric. Must precede the other stream health checks, which a stalled group can block.
pub(super) fn register(registry: &mut Registry, streams: &CurrentStreams) {
    let stalls = Arc::new(ApplyStalls(streams.clone()));
    registry.add_metric_source(Arc::<ApplyStalls>::clone(&stalls));
    registry.add_health_check(
        "JETSTREAM",
        Arc::new(move |request| Box::pin(std::future::ready(stalls.check(&request)))),
    );
}

impl ApplyStalls {
    fn groups(&self) -> Option<Vec<u32>> {
        Some(self.0.get()?.streams.cluster().apply_stalled_groups())
    }

    fn check(&self, request: &Request) -> Result<(), Unhealthy> {
        let is_set = |switch: &str| request.query.bool(switch).unwrap_or_default();
        // Ignore stalls for the NATS Helm chart's probes, which set these parameters: a restart would only replay the same entry.
        if ["js-server-only", "js-enabled-only", "js-enabled"]
            .into_iter()
            .any(is_set)
        {
            return Ok(());
        }
        let mut groups = self.groups().into_iter().flatten();
        match groups.find(|group| *group == METADATA_GROUP || !is_set("js-meta-only")) {
            None => Ok(()),
            Some(group) => Err(Unhealthy::unavailable(format!(
                "JetStream group {group} is not applying its committed entries"
            ))),
        }
    }
}

impl MetricSource for ApplyStalls {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        let family = self.groups().map(|groups| {
            Family::gauge(
                "mainstem_raft_apply_stalled_groups",
                "Raft groups that have committed entries and have applied none for 5 seconds.",
            )
            .with(&[], groups.len())
        });
        Box::pin(std::future::ready(Vec::from_iter(family)))
    }
}
