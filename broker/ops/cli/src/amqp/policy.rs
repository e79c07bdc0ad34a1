//! `mainstem policy`.

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::args::{NewPolicy, Policy, PolicyChanges, PolicyVerb};
use super::{Arguments, arguments_cell};
use crate::data_loss::send_guarded;
use crate::response::WithJson;
use crate::{Server, output, print};

/// A policy, with the fields of RabbitMQ's definitions.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct PolicyInfo {
    name: String,
    pattern: String,
    #[serde(rename = "apply-to")]
    apply_to: String,
    definition: Arguments,
    priority: i64,
}

impl From<NewPolicy> for PolicyInfo {
    fn from(new: NewPolicy) -> Self {
        Self {
            name: new.name,
            pattern: new.pattern,
            apply_to: new.apply_to,
            definition: Arguments::from_iter(new.arguments),
            priority: new.priority,
        }
    }
}

impl PolicyInfo {
    fn with_changes(mut self, changes: PolicyChanges) -> Result<Self> {
        for name in &changes.unset {
            let removed = self.definition.remove(name);
            ensure!(removed.is_some(), "policy {:?} does not set {name:?}", self.name);
        }
        self.definition.extend(changes.arguments);
        Ok(Self {
            pattern: changes.pattern.unwrap_or(self.pattern),
            apply_to: changes.apply_to.unwrap_or(self.apply_to),
            priority: changes.priority.unwrap_or(self.priority),
            ..self
        })
    }

    fn cells(&self) -> [String; 5] {
        [
            self.name.clone(),
            self.pattern.clone(),
            self.apply_to.clone(),
            self.priority.to_string(),
            arguments_cell(&self.definition),
        ]
    }
}

impl Server {
    pub(crate) async fn policy(&self, command: Policy) -> Result<()> {
        let account = command.target.account.as_deref();
        match command.verb {
            PolicyVerb::Ls => self.list_policies(&self.policies(account).await?),
            PolicyVerb::Info { name } => self.show_policy(&self.find_policy(account, &name).await?),
            PolicyVerb::Create(new) => {
                let exists = self
                    .policies(account)
                    .await?
                    .iter()
                    .any(|policy| policy.name == new.name);
                ensure!(
                    !exists,
                    "policy {:?} exists: change it with `policy update` or `policy set`",
                    new.name
                );
                self.set_policy(account, new.force, new.into(), "created").await
            }
            PolicyVerb::Update(changes) => {
                let policy = self.find_policy(account, &changes.name).await?.typed;
                self.set_policy(account, changes.force, policy.with_changes(changes)?, "updated")
                    .await
            }
            PolicyVerb::Set(new) => self.set_policy(account, new.force, new.into(), "set").await,
            PolicyVerb::Rm { name, force } => {
                let success = format!("removed policy {name}");
                let send = async |request| {
                    self.amqp_change("POLICY.REMOVE", account, request, &success)
                        .await
                };
                send_guarded(force, json!({ "name": name }), send).await
            }
        }
    }

    pub(super) async fn policies(&self, account: Option<&str>) -> Result<Vec<WithJson<PolicyInfo>>> {
        self.list_all_pages("POLICY.LIST", account, json!({})).await
    }

    async fn find_policy(&self, account: Option<&str>, name: &str) -> Result<WithJson<PolicyInfo>> {
        let mut all = self.policies(account).await?.into_iter();
        all.find(|policy| policy.name == name)
            .with_context(|| format!("policy {name:?} not found"))
    }

    async fn set_policy(
        &self,
        account: Option<&str>,
        force: bool,
        policy: PolicyInfo,
        done: &str,
    ) -> Result<()> {
        let success = format!("{done} policy {}", policy.name);
        let send = async |request| self.amqp_change("POLICY.SET", account, request, &success).await;
        send_guarded(force, json!(policy), send).await
    }

    fn list_policies(&self, policies: &[WithJson<PolicyInfo>]) -> Result<()> {
        if self.as_json {
            return print::json(&policies);
        }
        let titles = ["POLICY", "PATTERN", "APPLIES TO", "PRIORITY", "DEFINITION"];
        let rows = policies.iter().map(|policy| policy.cells().into()).collect();
        print::table(&mut output::stdout(), &titles, rows)
    }

    fn show_policy(&self, policy: &WithJson<PolicyInfo>) -> Result<()> {
        if self.as_json {
            return print::json(policy);
        }
        let titles = ["Name", "Pattern", "Applies to", "Priority", "Definition"];
        print::pairs(&Vec::from_iter(titles.into_iter().zip(policy.cells())))
    }
}
