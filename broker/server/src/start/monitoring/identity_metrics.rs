//! Metrics of quotas and OIDC issuers.

use std::sync::Arc;

use mainstem_auth::Access;
use mainstem_identity::Oidc;
use mainstem_monitoring::BoxFuture;
use mainstem_monitoring::metrics::{Family, MetricSource};

pub(in crate::start) struct IdentityMetrics {
    pub(in crate::start) access: Arc<Access>,
    pub(in crate::start) oidc: Arc<Oidc>,
}

impl MetricSource for IdentityMetrics {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        let mut throttled = Family::counter(
            "mainstem_quota_throttled_seconds_total",
            "Time for which an account's quota, and each of its users' quotas, paused clients of this node.",
        );
        for (account, time) in self.access.users().throttled_time() {
            throttled.add(&[("account", &account)], time.as_secs_f64());
        }
        let mut quota_refusals = Family::counter(
            "mainstem_quota_refusals_total",
            "Requests that a quota refused, and connections that ended while it delayed their messages.",
        );
        for (account, count) in self.access.users().quota_refusals() {
            quota_refusals.add(&[("account", &account)], count);
        }
        let mut up = Family::gauge(
            "mainstem_oidc_issuer_up",
            "Whether the last refresh of an issuer's keys succeeded.",
        );
        let mut failures = Family::counter(
            "mainstem_oidc_refresh_failures_total",
            "Failed refreshes of an issuer's keys.",
        );
        for issuer in self.oidc.status() {
            up.add(&[("issuer", &issuer.name)], u64::from(issuer.is_up));
            failures.add(&[("issuer", &issuer.name)], issuer.failed_refreshes);
        }
        Box::pin(async move { vec![throttled, quota_refusals, up, failures] })
    }
}
