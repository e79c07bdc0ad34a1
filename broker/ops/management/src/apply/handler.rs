//! What the planner needs from each kind of resource.

use futures_util::future::BoxFuture;
use mainstem_auth::Actor;
use mainstem_declarations::{Declaration, ResourceName, Section};
use serde_json::{Value, json};

use crate::{Kind, Result, Service};

/// The caller of an operation, in the resource's account. An account itself is handled in the account of the request.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) service: &'a Service,
    /// For a write, the actor expects the version that [`Handler::get`] has just returned, or the resource's absence.
    pub(super) actor: &'a Actor,
}

/// A resource as the broker has it.
pub(super) struct Existing<D> {
    pub(super) declaration: D,
    /// The version that a conditional write expects.
    pub(super) version: u64,
    /// Distinguishes the resource from an earlier one of the same name. It is 0 if the resource predates incarnations,
    /// and for users, roles and quotas, whose ownership records are deleted with them.
    pub(super) incarnation: u64,
    /// Whether only the configuration can change the resource. Others can depend on it, but it is not exported.
    pub(super) is_read_only: bool,
    /// Whether a write was interrupted after it stored the settings, so that it must be repeated although they match.
    pub(super) is_unfinished: bool,
    /// Whether the resource has a route that is suspended, because no owner is permitted to forward its messages.
    pub(super) is_suspended: bool,
    /// What the resource has that its declaration cannot express. An export warns about it.
    pub(super) omissions: Vec<String>,
}

impl<D> Existing<D> {
    pub(super) fn new(declaration: D, version: u64, incarnation: u64) -> Self {
        Self {
            declaration,
            version,
            incarnation,
            is_read_only: false,
            is_unfinished: false,
            is_suspended: false,
            omissions: Vec::new(),
        }
    }
}

/// The consequences of a change that its diff does not show.
#[derive(Default)]
pub(super) struct Assessment {
    /// The ways in which the change can delete messages, such as "max_age is lower".
    pub(super) data_loss: Vec<String>,
    /// The secret keys whose values differ.
    pub(super) changed_secrets: Vec<&'static str>,
    pub(super) warnings: Vec<String>,
    /// The changes to an existing user or role, which can affect routes.
    pub(super) directory_changes: Vec<mainstem_identity::Change>,
}

/// Reads and writes one kind of resource through the operations of [`Service`], which check permissions and write the audit log.
///
/// A read includes every change that any node has acknowledged, or fails. The planner has already refreshed the metadata.
pub(super) trait Handler: Declaration {
    /// The keys that cannot change in place.
    const IMMUTABLE: &[&str] = &[];

    /// Lists the resources that the actor may see, except internal ones and those that last only as long as a connection.
    fn list(context: Context<'_>) -> impl Future<Output = Result<Vec<Existing<Self>>>> + Send;

    /// Reads the resource with this declaration's name. A kind with many resources avoids listing them.
    fn get(&self, context: Context<'_>) -> impl Future<Output = Result<Option<Existing<Self>>>> + Send {
        async move {
            let name = self.name();
            let mut all = Self::list(context).await?.into_iter();
            Ok(all.find(|existing| existing.declaration.name() == name))
        }
    }

    /// Rewrites this declaration as [`list`](Self::list) would return it after the write, but keeps its secrets, so that equal
    /// settings compare equal. Fails if the broker would refuse the change. The dependencies may not exist yet.
    fn assess(
        &mut self,
        context: Context<'_>,
        current: Option<&Self>,
    ) -> impl Future<Output = Result<Assessment>> + Send;

    /// Assesses the deletion of this existing resource.
    fn assess_deletion(&self, _context: Context<'_>) -> impl Future<Output = Result<Assessment>> + Send {
        async { Ok(Assessment::default()) }
    }

    /// Creates or updates the resource from this assessed declaration.
    fn write(&self, context: Context<'_>, current: Option<&Self>) -> impl Future<Output = Result<()>> + Send;

    /// As [`write`](Self::write), but also makes the actor the owner of routes whose settings stay the same.
    fn resume(
        &self,
        context: Context<'_>,
        current: Option<&Self>,
    ) -> impl Future<Output = Result<()>> + Send {
        self.write(context, current)
    }

    fn delete(&self, context: Context<'_>) -> impl Future<Output = Result<()>> + Send;
}

/// A declaration of any kind.
pub(super) struct Untyped {
    pub(super) name: ResourceName,
    pub(super) dependencies: Vec<ResourceName>,
    pub(super) fallback_exchanges: Vec<ResourceName>,
    /// All settings, including those with default values.
    pub(super) settings: Value,
}

type Pending<'a, T> = BoxFuture<'a, Result<T>>;

/// A [`Handler`] that takes declarations as JSON, so that the planner is compiled once for all kinds.
pub(super) struct Operations {
    pub(super) section: Section,
    pub(super) immutable: &'static [&'static str],
    pub(super) validate: fn(&Value) -> Result<Untyped>,
    pub(super) list: fn(Context<'_>) -> Pending<'_, Vec<Existing<Untyped>>>,
    pub(super) get: for<'a> fn(&'a Value, Context<'a>) -> Pending<'a, Option<Existing<Untyped>>>,
    pub(super) assess: for<'a> fn(&'a mut Value, Context<'a>, Option<&'a Value>) -> Pending<'a, Assessment>,
    pub(super) assess_deletion: for<'a> fn(&'a Value, Context<'a>) -> Pending<'a, Assessment>,
    pub(super) write: for<'a> fn(&'a Value, Context<'a>, Option<&'a Value>) -> Pending<'a, ()>,
    pub(super) resume: for<'a> fn(&'a Value, Context<'a>, Option<&'a Value>) -> Pending<'a, ()>,
    pub(super) delete: for<'a> fn(&'a Value, Context<'a>) -> Pending<'a, ()>,
}

impl Operations {
    pub(super) const fn of<H: Handler>() -> Self {
        Self {
            section: Section::of::<H>(),
            immutable: H::IMMUTABLE,
            validate: |settings| {
                if let Some(key) = H::REQUIRED.iter().find(|key| settings[key].is_null()) {
                    return Err(Kind::Invalid.with(format!("missing key {key}")));
                }
                let declaration: H = typed(settings)?;
                declaration
                    .validate()
                    .map_err(|error| Kind::Invalid.with(error))?;
                Ok(untyped(&declaration))
            },
            list: |context| {
                Box::pin(async move { Ok(H::list(context).await?.into_iter().map(erase).collect()) })
            },
            get: |settings, context| {
                Box::pin(async move { Ok(typed::<H>(settings)?.get(context).await?.map(erase)) })
            },
            assess: |settings, context, current| {
                Box::pin(async move {
                    let mut declaration: H = typed(settings)?;
                    let current = current.map(typed).transpose()?;
                    let assessment = declaration.assess(context, current.as_ref()).await?;
                    *settings = json!(declaration);
                    Ok(assessment)
                })
            },
            assess_deletion: |settings, context| {
                Box::pin(async move { typed::<H>(settings)?.assess_deletion(context).await })
            },
            write: |settings, context, current| {
                Box::pin(async move {
                    let current = current.map(typed).transpose()?;
                    typed::<H>(settings)?.write(context, current.as_ref()).await
                })
            },
            resume: |settings, context, current| {
                Box::pin(async move {
                    let current = current.map(typed).transpose()?;
                    typed::<H>(settings)?.resume(context, current.as_ref()).await
                })
            },
            delete: |settings, context| Box::pin(async move { typed::<H>(settings)?.delete(context).await }),
        }
    }
}

fn typed<D: Declaration>(settings: &Value) -> Result<D> {
    D::deserialize(settings).map_err(|error| Kind::Invalid.with(error))
}

fn untyped<D: Declaration>(declaration: &D) -> Untyped {
    Untyped {
        name: D::KIND.named(declaration.name()),
        dependencies: declaration.dependencies(),
        fallback_exchanges: declaration.fallback_exchanges(),
        settings: json!(declaration),
    }
}

fn erase<D: Declaration>(existing: Existing<D>) -> Existing<Untyped> {
    Existing {
        declaration: untyped(&existing.declaration),
        version: existing.version,
        incarnation: existing.incarnation,
        is_read_only: existing.is_read_only,
        is_unfinished: existing.is_unfinished,
        is_suspended: existing.is_suspended,
        omissions: existing.omissions,
    }
}
