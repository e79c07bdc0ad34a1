//! The alarm that names suspended routes.

use mainstem_auth::Actor;

use super::health::alarm;
use crate::Service;
use crate::model::{Alarm, Severity};

pub(super) const ROUTES_SUSPENDED: &str = "routes_suspended";
const MAX_NAMED_ROUTES: usize = 5;

impl Service {
    /// Replaces the nodes' alarms about suspended routes by one that names them, if the actor's account has any.
    pub(super) async fn name_suspended_routes(&self, actor: &Actor, alarms: &mut Vec<Alarm>) {
        let is_reported = alarms.iter().any(|alarm| alarm.kind == ROUTES_SUSPENDED);
        let routes = self.alarming_routes(actor, is_reported).await;
        if routes.is_empty() {
            return;
        }
        let mut message = format!(
            "Routes that are suspended for lack of a permitted owner: {}",
            routes.len()
        );
        // A restricted user may not be allowed to see the resources' names.
        if !actor.principal().is_restricted() {
            let names = Vec::from_iter(routes.iter().take(MAX_NAMED_ROUTES).map(ToString::to_string));
            let rest = if routes.len() > names.len() { ", ..." } else { "" };
            message += &format!(" ({}{rest})", names.join(", "));
        }
        alarms.retain(|alarm| alarm.kind != ROUTES_SUSPENDED);
        alarms.push(alarm(Severity::Warning, ROUTES_SUSPENDED, None, message + "."));
    }
}
