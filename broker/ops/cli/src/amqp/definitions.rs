//! `mainstem definitions`: queues, exchanges, bindings and policies in the JSON of `rabbitmqctl export_definitions`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read as _, Write as _};
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use mainstem_admin_api::verbs::amqp::{
    AddBinding, AddVhost, DeclareExchange, DeclareQueue, ListPolicies, QueueRow, SetPolicy, SetVhost,
};
use mainstem_core::config::GLOBAL_ACCOUNT;
use mainstem_queues::Arguments;
use serde::Serialize;
use serde_json::{Value, json};

use super::args::{Definitions, DefinitionsVerb};
use crate::import::rabbitmq::{self, DEFAULT_VHOST, items, vhost_of};
use crate::{Server, errln, escape, output, print};

/// The kinds of definitions, in import order.
const DEFINITION_KINDS: [&str; 4] = ["policies", "exchanges", "queues", "bindings"];

impl Server {
    pub(crate) async fn definitions(&self, command: Definitions) -> Result<()> {
        let account = command.target.account.as_deref();
        match command.verb {
            DefinitionsVerb::Import { file, vhost } => {
                let text = read(file.as_deref())?;
                let definitions: Value =
                    serde_json::from_str(&text).context("the definitions are not valid JSON")?;
                self.import(&definitions, account, vhost.as_deref()).await
            }
            DefinitionsVerb::Export { file } => {
                let all = self.export(account).await?;
                let text = escape::json(&serde_json::to_string_pretty(&all)?) + "\n";
                match file {
                    Some(path) => {
                        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
                    }
                    None => Ok(output::stdout().write_all(text.as_bytes())?),
                }
            }
        }
    }

    /// Imports as many definitions as possible, and reports those that fail.
    async fn import(&self, definitions: &Value, account: Option<&str>, vhost: Option<&str>) -> Result<()> {
        if definitions["permissions"].is_null()
            && definitions["vhosts"].is_null()
            && DEFINITION_KINDS.iter().all(|kind| definitions[kind].is_null())
        {
            bail!("the file has no queues, exchanges, bindings or policies");
        }
        let mut created = [0_usize; DEFINITION_KINDS.len()];
        let mut failed = 0;
        let is_selected = |item: &&Value| vhost.is_none_or(|only| only == vhost_of(item));
        let mut own_account = GLOBAL_ACCOUNT.to_owned();
        let mut warnings = unsupported_settings(definitions, vhost);
        let named = items(definitions, "vhosts")
            .iter()
            .filter_map(|item| item["name"].as_str());
        let used = DEFINITION_KINDS
            .iter()
            .flat_map(|kind| items(definitions, kind))
            .map(vhost_of);
        let vhosts: BTreeSet<&str> = named
            .chain(used)
            .filter(|name| vhost.is_none_or(|only| only == *name))
            .collect();
        for name in vhosts
            .into_iter()
            .filter(|name| account.is_none() && ![DEFAULT_VHOST, GLOBAL_ACCOUNT].contains(name))
        {
            if let Err(error) = self.call(Some(name), &AddVhost {}).await {
                warnings.push(format!("virtual host {name:?} was not created: {error:#}"));
            }
        }
        warnings.extend(self.import_queue_types(definitions, account, vhost).await);
        for (kind, created) in DEFINITION_KINDS.iter().zip(&mut created) {
            for item in items(definitions, kind).iter().filter(is_selected) {
                if is_predeclared(kind, item) {
                    continue;
                }
                let account = account_of(item, account);
                match self
                    .create_definition(kind, account, without_unsupported(kind, item, &mut warnings))
                    .await
                {
                    Ok(queue) => {
                        *created += 1;
                        if let (None, Some(queue)) = (account, queue) {
                            own_account = queue.account;
                        }
                    }
                    Err(error) => {
                        failed += 1;
                        errln!("{}: {error:#}", describe(kind, item));
                    }
                }
            }
        }
        let [policies, exchanges, queues, bindings] = created;
        let accounts: BTreeMap<&str, &str> = ["permissions", "queues", "exchanges"]
            .into_iter()
            .flat_map(|kind| items(definitions, kind))
            .filter(is_selected)
            .map(|item| (vhost_of(item), account_of(item, account).unwrap_or(&own_account)))
            .collect();
        let users = rabbitmq::auth_yaml(definitions, &accounts, &mut warnings);
        for warning in &warnings {
            errln!("warning: {warning}");
        }
        if self.as_json {
            let done = json!({
                "policies": policies, "exchanges": exchanges, "queues": queues, "bindings": bindings, "failed": failed,
                "configuration": users, "warnings": warnings,
            });
            print::json(&done)?;
        } else {
            errln!(
                "{queues} queues, {exchanges} exchanges, {bindings} bindings and {policies} policies imported"
            );
            if !users.is_empty() {
                errln!("to import the users, add this to the configuration:");
                output::stdout().write_all(users.as_bytes())?;
            }
        }
        match failed {
            0 => Ok(()),
            failed => bail!("{failed} could not be imported"),
        }
    }

    /// Creates one of the [`DEFINITION_KINDS`]. Returns its description if it is a queue.
    async fn create_definition(
        &self,
        kind: &str,
        account: Option<&str>,
        item: Value,
    ) -> Result<Option<QueueRow>> {
        match kind {
            "policies" => self.call_with_json::<SetPolicy>(account, item).await?,
            "exchanges" => self.call_with_json::<DeclareExchange>(account, item).await?,
            "bindings" => self.call_with_json::<AddBinding>(account, item).await?,
            _ => {
                return Ok(self
                    .call_with_json::<DeclareQueue>(account, item)
                    .await?
                    .queues
                    .pop());
            }
        };
        Ok(None)
    }

    /// Sets the default queue types of all virtual hosts, or `only` of one. Returns a warning for each failure.
    async fn import_queue_types(
        &self,
        definitions: &Value,
        account: Option<&str>,
        only: Option<&str>,
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        for item in items(definitions, "vhosts") {
            let name = item["name"].as_str().unwrap_or(DEFAULT_VHOST);
            let queue_type = [&item["metadata"], item]
                .into_iter()
                .find_map(|settings| settings["default_queue_type"].as_str());
            if matches!(queue_type, None | Some("" | "undefined")) || only.is_some_and(|only| only != name) {
                continue;
            }
            let account = account.or((name != DEFAULT_VHOST).then_some(name));
            let settings = SetVhost {
                default_queue_type: queue_type.unwrap_or_default().to_owned(),
            };
            if let Err(error) = self.call(account, &settings).await {
                warnings.push(format!(
                    "virtual host {name:?}: default_queue_type was not set: {error:#}"
                ));
            }
        }
        warnings
    }

    async fn export(&self, account: Option<&str>) -> Result<Value> {
        let vhost = account.unwrap_or(DEFAULT_VHOST);
        let queues = self.find_queues(account, None).await?;
        // Exclusive queues are deleted with their connections, so they are not exported.
        let queues = queues.iter().filter(|queue| !queue.exclusive).map(|queue| {
            json!({
                "name": queue.name, "durable": queue.durable, "auto_delete": queue.auto_delete, "arguments": queue.arguments,
                "vhost": vhost,
            })
        });
        let exchanges = self.exchanges(account).await?;
        let exchanges = exchanges
            .iter()
            .map(|exchange| with_vhost(exchange, vhost))
            .filter(|exchange| !is_predeclared("exchanges", exchange));
        let bindings = self.bindings(account, None).await?;
        let bindings = bindings.iter().map(|binding| with_vhost(binding, vhost));
        let settings = self.call(account, &ListPolicies {}).await?;
        let policies = settings.policies.iter().map(|policy| with_vhost(policy, vhost));
        let mut vhost_item = json!({ "name": vhost });
        if let queue_type @ ("quorum" | "stream") = settings.default_queue_type.as_str() {
            vhost_item["metadata"] = json!({ "default_queue_type": queue_type });
        }
        Ok(json!({
            "product_name": "Mainstem",
            "product_version": env!("CARGO_PKG_VERSION"),
            "vhosts": [vhost_item],
            "users": [],
            "permissions": [],
            "parameters": [],
            "policies": policies.collect::<Vec<_>>(),
            "queues": queues.collect::<Vec<_>>(),
            "exchanges": exchanges.collect::<Vec<_>>(),
            "bindings": bindings.collect::<Vec<_>>(),
        }))
    }
}

/// Returns a warning for each RabbitMQ setting that Mainstem does not support. `only` restricts this to one virtual host.
fn unsupported_settings(definitions: &Value, only: Option<&str>) -> Vec<String> {
    let mut skipped = Vec::new();
    for item in items(definitions, "parameters")
        .iter()
        .filter(|item| only.is_none_or(|only| only == vhost_of(item)))
    {
        skipped.push(
            ["component", "name"]
                .map(|field| escape::cell(&item[field]))
                .join(" "),
        );
    }
    for item in items(definitions, "global_parameters") {
        if !matches!(
            item["name"].as_str(),
            Some("cluster_name" | "cluster_tags" | "internal_cluster_id")
        ) {
            skipped.push(format!("global parameter {}", escape::cell(&item["name"])));
        }
    }
    for item in items(definitions, "vhosts")
        .iter()
        .filter(|item| only.is_none_or(|only| item["name"] == only))
    {
        let name = escape::cell(&item["name"]);
        if ![Value::Null, json!([]), json!({})].contains(&item["limits"]) {
            skipped.push(format!("virtual host {name}: the setting limits"));
        }
    }
    skipped
        .into_iter()
        .map(|what| format!("{what} is not supported and was skipped"))
        .collect()
}

/// Returns a copy of `item` without unknown queue arguments. Adds a warning for each of those, and for each policy key that has
/// no effect.
fn without_unsupported(kind: &str, item: &Value, warnings: &mut Vec<String>) -> Value {
    let mut warn = |name: &str| warnings.push(format!("{}: {name:?} has no effect", describe(kind, item)));
    let keys = item["definition"]
        .as_object()
        .into_iter()
        .flat_map(|definition| definition.keys());
    keys.filter(|key| key.starts_with("federation-"))
        .for_each(|key| warn(key));
    let mut item = item.clone();
    if let ("queues", Some(Value::Object(arguments))) = (kind, item.get_mut("arguments")) {
        arguments
            .keys()
            .filter(|name| !Arguments::is_known(name))
            .for_each(|name| warn(name));
        arguments.retain(|name, _| Arguments::is_known(name));
    }
    item
}

fn read(file: Option<&Path>) -> Result<String> {
    match file {
        Some(path) => crate::text::read(path).with_context(|| format!("cannot read {}", path.display())),
        None => {
            let mut bytes = Vec::new();
            std::io::stdin().lock().read_to_end(&mut bytes)?;
            Ok(crate::text::decode(&bytes)?)
        }
    }
}

/// Turns a resource into a definition, which names its virtual host and has no state.
fn with_vhost(item: &impl Serialize, vhost: &str) -> Value {
    let mut item = json!(item);
    if let Some(fields) = item.as_object_mut() {
        fields.remove("version");
        fields.remove("suspended");
    }
    item["vhost"] = vhost.into();
    item
}

/// Whether the item exists implicitly in every virtual host.
fn is_predeclared(kind: &str, item: &Value) -> bool {
    let name = item["name"].as_str().unwrap_or_default();
    match kind {
        "exchanges" => name.is_empty() || name.starts_with("amq."),
        // Each queue is bound to the default exchange by its name.
        "bindings" => item["source"] == "",
        _ => false,
    }
}

fn describe(kind: &str, item: &Value) -> String {
    let text = |name: &str| escape::cell(&item[name]);
    match kind {
        "bindings" => format!("binding from {} to {}", text("source"), text("destination")),
        "policies" => format!("policy {}", text("name")),
        kind => format!("{} {}", kind.trim_end_matches('s'), text("name")),
    }
}

/// The account that an item is imported into; `None` is the importing user's own.
fn account_of<'a>(item: &'a Value, chosen: Option<&'a str>) -> Option<&'a str> {
    chosen.or(Some(vhost_of(item)).filter(|vhost| *vhost != DEFAULT_VHOST))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_exchanges_and_bindings_count_as_predeclared() {
        assert!(is_predeclared("exchanges", &json!({ "name": "amq.topic" })));
        assert!(is_predeclared("bindings", &json!({ "source": "" })));
        assert!(!is_predeclared("queues", &json!({ "name": "amq.gen-1" })));
    }
}
