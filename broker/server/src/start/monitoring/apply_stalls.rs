//! The health check and metrics for a disk that completes no writes, and for Raft groups that apply no entries. They take no lock
//! that such a group may hold.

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

    fn is_disk_stalled(&self) -> bool {
        self.0
            .get()
            .is_some_and(|running| running.streams.cluster().is_disk_stalled())
    }

    fn check(&self, request: &Request) -> Result<(), Unhealthy> {
        let is_set = |switch: &str| request.query.bool(switch).unwrap_or_default();
        // Ignore stalls for the NATS Helm chart's probes, which set these parameters: a restart would only replay the same entry,
        // or wait for the same disk.
        if ["js-server-only", "js-enabled-only", "js-enabled"]
            .into_iter()
            .any(is_set)
        {
            return Ok(());
        }
        if self.is_disk_stalled() {
            return Err(Unhealthy::unavailable("JetStream's disk has stalled"));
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
        let families = self.groups().map(|groups| {
            vec![
                Family::gauge(
                    "mainstem_raft_apply_stalled_groups",
                    "Raft groups that have committed entries and have applied none for 5 seconds.",
                )
                .with(&[], groups.len()),
                Family::gauge(
                    "mainstem_log_disk_stalled",
                    "1 from when a write to the log has been pending for 5 seconds until the disk keeps up again.",
                )
                .with(&[], usize::from(self.is_disk_stalled())),
            ]
        });
        Box::pin(std::future::ready(families.unwrap_or_default()))
    }
}
