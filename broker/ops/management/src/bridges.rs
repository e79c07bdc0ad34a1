//! Lists MQTT bridges. Every node knows every bridge, but only the node that runs a bridge knows its state.

use mainstem_auth::Actor;
use serde::{Deserialize, Serialize};

use crate::calls::NodeCall;
use crate::model::{Bridge, ListQuery, Page};
use crate::{Kind, Result, Service};

impl Service {
    pub async fn bridges(&self, actor: &Actor, query: &ListQuery) -> Result<Page<Bridge>> {
        self.require_system_request(actor, "listing bridges", "$SYS.REQ.SERVER.PING.BRIDGEZ")?;
        let by_waiting = query.sort_key(&["name", "waiting"])? == "waiting";
        let account = self.client_scope(actor);
        let matcher = query.matcher();
        let mut cluster = self.cluster_query()?;
        let mut bridges = cluster.call_all(&ListBridges {}).await.concat();
        bridges.retain(|bridge| {
            account.as_ref().is_none_or(|account| *account == bridge.account)
                && (matcher.matches(&bridge.name) || matcher.matches(&bridge.address))
        });
        // Every node reports every bridge. Keep the report of the node that runs the bridge.
        bridges.sort_by_key(|bridge| (bridge.name.clone(), bridge.node.is_none()));
        bridges.dedup_by(|later, first| later.name == first.name);
        if by_waiting {
            bridges.sort_by(|one, other| query.apply_direction(one.waiting.cmp(&other.waiting)));
        } else if query.is_descending() {
            bridges.reverse();
        }
        Ok(Page {
            total: bridges.len(),
            items: query.take_page(bridges),
            missing: cluster.missing,
        })
    }
}

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct ListBridges {}

impl NodeCall for ListBridges {
    const NAME: &'static str = "bridges.list";
    type Reply = Vec<Bridge>;

    async fn run(self, service: &Service) -> Result<Self::Reply> {
        let Some(status) = service.bridges.get() else {
            return Ok(Vec::new());
        };
        let mut bridges: Vec<Bridge> =
            serde_json::from_str(&status.report().await).map_err(|error| Kind::Unavailable.with(error))?;
        for bridge in &mut bridges {
            if bridge.state == "elsewhere" {
                bridge.waiting = None;
            } else {
                bridge.node = Some(service.node_name.clone());
            }
        }
        Ok(bridges)
    }
}
