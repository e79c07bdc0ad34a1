//! Serves the NATS requests of `mainstem kafka`. Each node responds for the groups that it coordinates.

use std::sync::Arc;
use std::time::Duration;

use front_common::desk::{self, Asked, Desk};
use mainstem_core::auth::{Principal, Reach};
use mainstem_topics::groups::lag;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::Service;

/// Size limit for the groups in a response, which must fit in one NATS message.
const MAX_ANSWER_BYTES: usize = 900 << 10;

pub(super) struct Clerk(pub(super) Arc<Service>);

#[derive(Default, Deserialize)]
#[serde(default)]
struct Question {
    account: Option<String>,
    /// Report only this group, including its partitions.
    group: Option<String>,
}

impl desk::Clerk for Clerk {
    const PREFIX: &'static str = "$JS.API.KAFKA.";
    const VERBS: &'static [&'static str] = &["GROUPS"];
    const ASKS_ALL: bool = true;
    const PATIENCE: Duration = Duration::from_secs(10);

    /// The response covers the offsets of all topics.
    fn permits(principal: &Principal, _verb: &str, _body: &[u8]) -> bool {
        !principal.denies_any(b">", Reach::Topics)
    }

    async fn answer(&self, desk: &Desk<Self>, asked: &Asked) -> Option<Result<Value, String>> {
        Some(groups(&self.0, desk, asked).await)
    }
}

async fn groups(service: &Service, desk: &Desk<Clerk>, asked: &Asked) -> Result<Value, String> {
    let question: Question = desk::read(&asked.body)?;
    let scope = desk.scope(asked.account, question.account.as_deref())?;
    let (mut groups, mut bytes, mut left_out) = (Vec::new(), 0, 0);
    if let Ok(store) = service.store().map(|store| Arc::clone(&store.topics)) {
        for account in scope.map_or_else(
            || store.streams().accounts(),
            |account| vec![Arc::from(&*account.name)],
        ) {
            let found = lag::of_account(&store, &account, question.group.as_deref()).await;
            for mut group in found.map_err(|error| error.to_string())? {
                if question.group.is_none() {
                    group.partitions.clear();
                }
                let group = json!(group);
                bytes += group.to_string().len();
                match bytes <= MAX_ANSWER_BYTES {
                    true => groups.push(group),
                    false => left_out += 1,
                }
            }
        }
    }
    Ok(json!({"groups": groups, "left_out": left_out}))
}
