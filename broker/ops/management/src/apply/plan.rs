//! Plans the creations and updates that make the broker match a set of declarations. Planning changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use mainstem_auth::Actor;
use mainstem_core::auth::Role;
use mainstem_declarations::plan::{
    ChangeAction, DeclaredResource, Plan, PlanMessage, PlanRequest, PlannedChange,
};
use mainstem_declarations::{ResourceKind, ResourceName};
use mainstem_topics::settings::DEAD_LETTERS_ENABLED;
use serde_json::Value;
use tokio::task::yield_now;

use super::compare::Comparison;
use super::handler::{Context, Existing, Untyped};
use super::ownership::{ResourceId, covers};
use super::{check_set_name, operations, own_password, take_over};
use crate::{Error, Kind, Result, Service};

const MAX_RESOURCES: usize = 100_000;
/// The number of resources that are compared at once. The planner yields to other tasks between such batches.
const BATCH_SIZE: usize = 8;

pub(super) struct Declared {
    /// The position in the request.
    pub(super) index: usize,
    pub(super) resource: Untyped,
}

pub(super) struct Planner<'a> {
    pub(super) service: &'a Service,
    pub(super) actor: &'a Actor,
    pub(super) request: &'a PlanRequest,
    pub(super) plan: Plan,
    /// The broker's resources of the accounts and kinds in `listed`.
    pub(super) existing: BTreeMap<ResourceId, Existing<Untyped>>,
    listed: BTreeSet<(Option<String>, ResourceKind)>,
    /// The accounts that the plan creates.
    new_accounts: BTreeSet<String>,
    /// The errors about other sets' resources. Unlike other errors, they do not end the comparison.
    conflicts: Vec<PlanMessage>,
    can_list_consumers: bool,
    /// For each account that has been scanned, its resources with a suspended route.
    suspended: BTreeMap<String, BTreeSet<ResourceName>>,
    /// What the plan changes about existing users and roles.
    pub(super) directory_changes: Vec<mainstem_identity::Change>,
}

impl Service {
    /// Compares declarations with the broker. What is wrong with a single resource is reported in the plan.
    pub async fn plan(&self, actor: &Actor, request: &PlanRequest) -> Result<Plan> {
        actor.require(Role::Viewer)?;
        check_set_name(&request.set)?;
        if request.resources.len() > MAX_RESOURCES {
            return Err(Kind::TooLarge.with(format!("a set has at most {MAX_RESOURCES} resources")));
        }
        if request.prune && request.release {
            return Err(Kind::Invalid.with("prune and release exclude each other"));
        }
        self.load_committed().await?;
        let mut planner = Planner {
            service: self,
            actor,
            request,
            plan: Plan::default(),
            existing: BTreeMap::new(),
            listed: BTreeSet::new(),
            new_accounts: BTreeSet::new(),
            conflicts: Vec::new(),
            can_list_consumers: true,
            suspended: BTreeMap::new(),
            directory_changes: Vec::new(),
        };
        let declared = planner.validate(&request.resources).await;
        if planner.plan.errors.is_empty() {
            planner.plan_writes(&declared).await?;
        }
        if planner.plan.errors.is_empty() && (request.prune || request.release) {
            planner.plan_deletions(&declared).await?;
        }
        planner.warn_of_routes().await;
        own_password::defer(&mut planner.plan.changes, actor);
        planner.plan.errors.append(&mut planner.conflicts);
        Ok(planner.plan)
    }
}

impl Planner<'_> {
    async fn validate(&mut self, resources: &[DeclaredResource]) -> BTreeMap<ResourceId, Declared> {
        let mut declared = BTreeMap::new();
        for (index, given) in resources.iter().enumerate() {
            let resource =
                match operations(given.kind).and_then(|operations| (operations.validate)(&given.settings)) {
                    Ok(resource) => resource,
                    Err(error) => {
                        self.plan.errors.push(PlanMessage {
                            index: Some(index),
                            text: error.message,
                            other_set: None,
                        });
                        continue;
                    }
                };
            let account = match self.service.enter_account(self.actor, given.account.as_deref()) {
                _ if given.kind == ResourceKind::Account => None,
                Ok(actor) => Some(actor.account().name.clone()),
                // The plan may create the account. Otherwise the comparison reports the error.
                Err(_) => given.account.clone(),
            };
            let id = ResourceId {
                name: resource.name.clone(),
                account,
            };
            if declared
                .insert(id.clone(), Declared { index, resource })
                .is_some()
            {
                self.plan.errors.push(message(&id, Some(index), "declared twice"));
            }
            if index % BATCH_SIZE == 0 {
                yield_now().await;
            }
        }
        declared
    }

    async fn plan_writes(&mut self, declared: &BTreeMap<ResourceId, Declared>) -> Result<()> {
        let mut sorted = Vec::from_iter(declared);
        // The consumers of a topic's partitions come after the topics.
        sorted.sort_by_key(|(_, entry)| {
            let Untyped {
                name, dependencies, ..
            } = &entry.resource;
            name.kind == ResourceKind::Consumer
                && dependencies
                    .iter()
                    .any(|needed| needed.kind == ResourceKind::Topic)
        });
        // A batch has one kind, so that the new accounts are known before their resources are compared.
        let kinds = sorted.chunk_by(|(one, _), (next, _)| one.name.kind == next.name.kind);
        for batch in Vec::from_iter(kinds.flat_map(|resources| resources.chunks(BATCH_SIZE))) {
            let mut comparable = Vec::new();
            for (id, entry) in batch {
                match self.load_with_dependencies(id, entry, declared).await {
                    Ok(()) => comparable.push((*id, *entry)),
                    Err(error) => self.reject(id, Some(entry.index), error)?,
                }
            }
            let comparisons = Vec::from_iter(comparable.iter().map(|(id, entry)| self.compare(id, entry)));
            let comparisons = join_all(comparisons).await;
            for ((id, entry), comparison) in comparable.into_iter().zip(comparisons) {
                match comparison {
                    Ok(comparison) => self.add_write(id, Some(entry.index), comparison),
                    Err(error) => self.reject(id, Some(entry.index), error)?,
                }
            }
            yield_now().await;
        }
        Ok(())
    }

    async fn load_with_dependencies(
        &mut self,
        id: &ResourceId,
        entry: &Declared,
        declared: &BTreeMap<ResourceId, Declared>,
    ) -> Result<()> {
        self.load_declared(id, &entry.resource.settings).await?;
        if self.existing.contains_key(id) {
            self.load_suspension(id).await?;
        } else {
            self.check_storage(id, &entry.resource.settings)?;
        }
        for name in &entry.resource.dependencies {
            if self.is_missing(&id.sibling(name), declared).await? {
                return Err(Kind::Invalid.with(format!("needs {name}, which neither exists nor is declared")));
            }
            if id.name.kind == ResourceKind::Group && !self.accepts_dead_letters(&id.sibling(name), declared)
            {
                return Err(
                    Kind::Invalid.with(format!("{name} needs the setting {DEAD_LETTERS_ENABLED}: true"))
                );
            }
        }
        for name in &entry.resource.fallback_exchanges {
            if self.is_missing(&id.sibling(name), declared).await? {
                let text =
                    format!("{name} neither exists nor is declared, so the messages for it are dropped");
                self.plan.warnings.push(message(id, Some(entry.index), &text));
            }
        }
        Ok(())
    }

    /// Loads a declared resource. Listing consumers needs a leader for every stream of their account. If one lacks it, they are
    /// read one at a time, so that the outage affects only the plans that use that stream. Groups are always read that way,
    /// because their list has only those with settings.
    async fn load_declared(&mut self, id: &ResourceId, settings: &Value) -> Result<()> {
        if !matches!(id.name.kind, ResourceKind::Consumer | ResourceKind::Group) {
            return self.load(id, id.name.kind).await;
        }
        if id.name.kind == ResourceKind::Consumer && self.can_list_consumers {
            match self.load(id, id.name.kind).await {
                Err(error) if matches!(error.kind, Kind::Unavailable | Kind::Timeout) => {
                    self.can_list_consumers = false
                }
                loaded => return loaded,
            }
        }
        if let Some(actor) = &self.actor_for(id)? {
            let context = Context {
                service: self.service,
                actor,
            };
            if let Some(existing) = (operations(id.name.kind)?.get)(settings, context).await? {
                self.existing.insert(id.clone(), existing);
            }
        }
        Ok(())
    }

    /// Marks an existing resource if it has a suspended route. Each account is scanned once.
    async fn load_suspension(&mut self, id: &ResourceId) -> Result<()> {
        let Some(account) = &id.account else { return Ok(()) };
        if !self.suspended.contains_key(account)
            && let Some(actor) = &self.actor_for(id)?
        {
            let service = self.service;
            let resources = Context { service, actor }.suspended_resources().await;
            self.suspended.insert(account.clone(), resources);
        }
        if let Some((existing, suspended)) = self.existing.get_mut(id).zip(self.suspended.get(account)) {
            existing.is_suspended |= suspended.contains(&id.name);
        }
        Ok(())
    }

    async fn is_missing(
        &mut self,
        id: &ResourceId,
        declared: &BTreeMap<ResourceId, Declared>,
    ) -> Result<bool> {
        if declared.contains_key(id) {
            return Ok(false);
        }
        self.load(id, id.name.kind).await?;
        Ok(!self.existing.contains_key(id))
    }

    /// Whether a declared or loaded topic can be a dead-letter topic after the plan.
    fn accepts_dead_letters(&self, topic: &ResourceId, declared: &BTreeMap<ResourceId, Declared>) -> bool {
        let topic = match declared.get(topic) {
            Some(entry) => Some(&entry.resource),
            None => self.existing.get(topic).map(|existing| &existing.declaration),
        };
        topic
            .and_then(|topic| topic.settings["config"][DEAD_LETTERS_ENABLED].as_str())
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Fails if a new resource has no place: its account has no streams, or the cluster has too few nodes.
    fn check_storage(&self, id: &ResourceId, settings: &Value) -> Result<()> {
        let streams = &self.service.store()?.streams;
        let is_jetstream = matches!(id.name.kind, ResourceKind::Stream | ResourceKind::Bucket);
        if let Some(account) = &id.account
            && !matches!(
                id.name.kind,
                ResourceKind::Role | ResourceKind::User | ResourceKind::Quota
            )
            && !self.new_accounts.contains(account)
            && (!streams.is_enabled(account) || (is_jetstream && *account == self.service.system_account))
        {
            return Err(Kind::Invalid.with(format!("account {account:?} cannot have streams: choose another with the key account, or with --account")));
        }
        if is_jetstream
            && let Some(replicas) = settings["replicas"].as_u64()
            && replicas > streams.cluster().known_nodes().len() as u64
        {
            return Err(Kind::Invalid.with(format!(
                "{replicas} replicas need as many nodes: lower or omit replicas"
            )));
        }
        Ok(())
    }

    /// Lists the resources of one kind in the account of `id`, unless that has been done.
    pub(super) async fn load(&mut self, id: &ResourceId, kind: ResourceKind) -> Result<()> {
        let key = (id.account.clone(), kind);
        if self.listed.contains(&key) {
            return Ok(());
        }
        let own = self.actor_for(id)?;
        // A new account has only the roles of the configuration, which exist in every account.
        if own.is_some() || kind == ResourceKind::Role {
            let context = Context {
                service: self.service,
                actor: own.as_ref().unwrap_or(self.actor),
            };
            for existing in (operations(kind)?.list)(context).await? {
                if own.is_some() || existing.is_read_only {
                    self.existing
                        .insert(id.sibling(&existing.declaration.name), existing);
                }
            }
        }
        self.listed.insert(key);
        Ok(())
    }

    /// The actor in the resource's account, or `None` if the plan creates that account.
    fn actor_for(&self, id: &ResourceId) -> Result<Option<Actor>> {
        match id.account.as_deref() {
            Some(account) if self.new_accounts.contains(account) => Ok(None),
            account => self.service.enter_account(self.actor, account).map(Some),
        }
    }

    async fn compare(&self, id: &ResourceId, entry: &Declared) -> Result<Comparison> {
        let actor = self.actor_for(id)?;
        let context = actor.as_ref().map(|actor| Context {
            service: self.service,
            actor,
        });
        operations(id.name.kind)?
            .compare(context, entry.resource.settings.clone(), self.existing.get(id))
            .await
    }

    fn add_write(&mut self, id: &ResourceId, index: Option<usize>, comparison: Comparison) {
        let Comparison {
            mut diff,
            mut assessment,
            ..
        } = comparison;
        let current = self.existing.get(id);
        if let Some(current) = current
            && let Some(record) = self.service.ownership(id)
            && record.set != self.request.set
            && covers(&record, current)
        {
            if !self.request.take_over_from.contains(&record.set) {
                let refusal = message(id, index, &take_over::refusal(&record.set).message);
                self.conflicts.push(PlanMessage {
                    other_set: Some(record.set),
                    ..refusal
                });
            } else if let Err(error) = self
                .service
                .enter_account(self.actor, id.account.as_deref())
                .and_then(|actor| take_over::authorize(&actor))
            {
                self.plan.errors.push(message(id, index, &error.message));
            } else {
                diff.push(take_over::difference(&record.set, &self.request.set));
            }
        }
        self.plan
            .warnings
            .extend(assessment.warnings.iter().map(|text| message(id, index, text)));
        if current.is_some() && diff.is_empty() {
            self.plan.unchanged += 1;
            return;
        }
        self.directory_changes.append(&mut assessment.directory_changes);
        if current.is_none() && id.name.kind == ResourceKind::Account {
            self.new_accounts.insert(id.name.name.clone());
        }
        let action = if current.is_some() {
            ChangeAction::Update
        } else {
            ChangeAction::Create
        };
        self.plan.changes.push(PlannedChange {
            diff,
            index,
            data_loss: assessment.data_loss,
            ..planned(action, id)
        });
    }

    /// Records an error about one resource. An outage fails the whole plan instead.
    pub(super) fn reject(&mut self, id: &ResourceId, index: Option<usize>, error: Error) -> Result<()> {
        if matches!(error.kind, Kind::Unavailable | Kind::Timeout) {
            return Err(error);
        }
        self.plan.errors.push(message(id, index, &error.message));
        Ok(())
    }
}

pub(super) fn message(id: &ResourceId, index: Option<usize>, text: &str) -> PlanMessage {
    PlanMessage {
        index,
        text: format!("{}: {text}", id.name),
        other_set: None,
    }
}

pub(super) fn planned(action: ChangeAction, id: &ResourceId) -> PlannedChange {
    PlannedChange {
        action,
        account: id.account.clone(),
        kind: id.name.kind,
        name: id.name.name.clone(),
        diff: Vec::new(),
        data_loss: Vec::new(),
        index: None,
        settings: Value::Null,
        ends_login: false,
    }
}
