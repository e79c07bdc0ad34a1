//! Serves the NATS requests of `mainstem kafka`. Each node responds for the groups that it coordinates.

use std::sync::Arc;
use std::time::Duration;

use front_common::admin_endpoint::{self, AdminEndpoint, AdminRequest};
use mainstem_core::auth::{Principal, WildcardScope};
use mainstem_core::reserved;
use mainstem_topics::groups::lag;
use serde_json::{Value, json};

use super::coverage::coverage;
use crate::Service;
use crate::model::verbs::kafka::{LagList, ListLag, NAMES, PREFIX};
use crate::model::verbs::{Part, Verb as _};

/// Size limit for the groups in a response, which must fit in one NATS message.
const MAX_RESPONSE_BYTES: usize = 900 << 10;

pub(super) struct GroupsHandler(pub(super) Arc<Service>);

impl admin_endpoint::AdminHandler for GroupsHandler {
    const PREFIX: &'static str = PREFIX;
    const VERBS: &'static [&'static str] = NAMES;
    const IS_BROADCAST: bool = true;
    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Refuses a user with deny rules on topics, because the response covers the offsets of all topics. A user who may
    /// use only some groups must name one, because the other nodes do not know who asks.
    fn permits(principal: &Principal, _verb: &str, body: &[u8]) -> bool {
        let group = admin_endpoint::parse_body::<ListLag>(body)
            .ok()
            .and_then(|params| params.group);
        group.map_or(principal.may_use_all_groups(), |group| {
            principal.may_use_group(&group)
        }) && !principal.denies_any(b">", WildcardScope::Topics)
    }

    async fn handle(
        &self,
        endpoint: &AdminEndpoint<Self>,
        request: &AdminRequest,
    ) -> Option<Result<Value, String>> {
        Some(groups(&self.0, endpoint, request).await)
    }
}

async fn groups(
    service: &Service,
    endpoint: &AdminEndpoint<GroupsHandler>,
    request: &AdminRequest,
) -> Result<Value, String> {
    let params: ListLag = admin_endpoint::parse_body(&request.body)?;
    let scope = endpoint.scope(request.account, params.account.as_deref())?;
    let coverage = Some(coverage(service, scope.as_deref(), reserved::KAFKA_OFFSETS));
    let mut groups = Vec::new();
    let mut bytes = 0;
    let mut left_out = 0;
    if let Ok(store) = service.store().map(|store| Arc::clone(&store.topics)) {
        for account in scope.map_or_else(
            || store.streams().accounts(),
            |account| vec![Arc::from(&*account.name)],
        ) {
            let found =
                lag::account_lag(&store, &account, params.group.as_deref(), lag::LEADER_TIMEOUT).await;
            for mut group in found.map_err(|error| error.to_string())? {
                if params.group.is_none() {
                    group.partitions.clear();
                }
                // A group whose members do not fit is still reported.
                if params.group.is_some() && bytes + json!(group).to_string().len() > MAX_RESPONSE_BYTES {
                    group.member_list = None;
                }
                bytes += json!(group).to_string().len();
                if bytes <= MAX_RESPONSE_BYTES {
                    groups.push(group)
                } else {
                    left_out += 1;
                }
            }
        }
    }
    let data = LagList { groups, left_out };
    Ok(params.reply(Part { data, coverage }))
}
