//! Policies, as operators set them.

use std::sync::Arc;

use mainstem_front::desk;
use mainstem_queues::Policy;
use serde::Deserialize;
use serde_json::{Value, json};

use super::queues::named;
use crate::session::queue::Asker;
use crate::session::store::Store;

pub(super) async fn set(store: &Arc<Store>, asker: &Asker, body: &[u8]) -> Result<Value, String> {
    let policy: Policy = desk::read(body)?;
    let (queues, who) = (Arc::clone(&store.queues), asker.principal.clone());
    // Many queues take their time: nobody has to wait for all of them.
    let set = tokio::spawn(async move { queues.set_policy(&who, &policy).await });
    match set.await {
        Ok(set) => set.map(|()| json!({})).map_err(|error| error.to_string()),
        Err(panic) => Err(panic.to_string()),
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Name {
    name: Box<str>,
}

pub(super) async fn remove(store: &Arc<Store>, asker: &Asker, body: &[u8]) -> Result<Value, String> {
    let wanted: Name = desk::read(body)?;
    let name = named(wanted.name)?;
    let (queues, who) = (Arc::clone(&store.queues), asker.principal.clone());
    let shown = name.clone();
    let removed = tokio::spawn(async move { queues.remove_policy(&who, &name).await });
    match removed.await {
        Ok(Ok(true)) => Ok(json!({})),
        Ok(Ok(false)) => Err(format!("policy {shown:?} not found")),
        Ok(Err(error)) => Err(error.to_string()),
        Err(panic) => Err(panic.to_string()),
    }
}
