//! `mainstem policy`.

use anyhow::{Context as _, Result, ensure};
use mainstem_admin_api::verbs::amqp::{ListPolicies, RemovePolicy, SetPolicy};
use mainstem_queues::Policy as QueuePolicy;

use super::args::{NewPolicy, Policy, PolicyChanges, PolicyVerb};
use super::arguments_cell;
use crate::data_loss::send_guarded;
use crate::{Server, output, print};

fn new_policy(new: NewPolicy) -> QueuePolicy {
    let mut policy = QueuePolicy::default();
    policy.name = new.name.into();
    policy.pattern = new.pattern.into();
    policy.apply_to = new.apply_to.into();
    policy.definition.extend(new.arguments);
    policy.priority = new.priority;
    policy
}

fn with_changes(mut policy: QueuePolicy, changes: PolicyChanges) -> Result<QueuePolicy> {
    for name in &changes.unset {
        let removed = policy.definition.remove(name);
        ensure!(
            removed.is_some(),
            "policy {:?} does not set {name:?}",
            policy.name
        );
    }
    policy.definition.extend(changes.arguments);
    policy.pattern = changes.pattern.map_or(policy.pattern, Box::from);
    policy.apply_to = changes.apply_to.map_or(policy.apply_to, Box::from);
    policy.priority = changes.priority.unwrap_or(policy.priority);
    Ok(policy)
}

fn cells(policy: &QueuePolicy) -> [String; 5] {
    [
        policy.name.to_string(),
        policy.pattern.to_string(),
        policy.apply_to.to_string(),
        policy.priority.to_string(),
        arguments_cell(&policy.definition),
    ]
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
                    .any(|policy| *policy.name == new.name);
                ensure!(
                    !exists,
                    "policy {:?} exists: change it with `policy update` or `policy set`",
                    new.name
                );
                self.set_policy(account, new.force, new_policy(new), "created")
                    .await
            }
            PolicyVerb::Update(changes) => {
                let policy = self.find_policy(account, &changes.name).await?;
                self.set_policy(account, changes.force, with_changes(policy, changes)?, "updated")
                    .await
            }
            PolicyVerb::Set(new) => self.set_policy(account, new.force, new_policy(new), "set").await,
            PolicyVerb::Rm { name, force } => {
                let success = format!("removed policy {name}");
                let send = async |refuse_data_loss| {
                    let verb = RemovePolicy {
                        name: name.clone(),
                        refuse_data_loss,
                    };
                    self.amqp_change(account, &verb, &success).await
                };
                send_guarded(force, send).await
            }
        }
    }

    async fn policies(&self, account: Option<&str>) -> Result<Vec<QueuePolicy>> {
        Ok(self.call(account, &ListPolicies {}).await?.policies)
    }

    async fn find_policy(&self, account: Option<&str>, name: &str) -> Result<QueuePolicy> {
        let mut all = self.policies(account).await?.into_iter();
        all.find(|policy| &*policy.name == name)
            .with_context(|| format!("policy {name:?} not found"))
    }

    async fn set_policy(
        &self,
        account: Option<&str>,
        force: bool,
        policy: QueuePolicy,
        done: &str,
    ) -> Result<()> {
        let success = format!("{done} policy {}", policy.name);
        let send = async |refuse_data_loss| {
            let verb = SetPolicy {
                policy: policy.clone(),
                refuse_data_loss,
            };
            self.amqp_change(account, &verb, &success).await
        };
        send_guarded(force, send).await
    }

    fn list_policies(&self, policies: &[QueuePolicy]) -> Result<()> {
        if self.as_json {
            return print::json(&policies);
        }
        let titles = ["POLICY", "PATTERN", "APPLIES TO", "PRIORITY", "DEFINITION"];
        let rows = policies.iter().map(|policy| cells(policy).into()).collect();
        print::table(&mut output::stdout(), &titles, rows)
    }

    fn show_policy(&self, policy: &QueuePolicy) -> Result<()> {
        if self.as_json {
            return print::json(policy);
        }
        let titles = ["Name", "Pattern", "Applies to", "Priority", "Definition"];
        print::pairs(&Vec::from_iter(titles.into_iter().zip(cells(policy))))
    }
}
