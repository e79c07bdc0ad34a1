//! One principal's access to its account's registry: lookups and registration.

use std::sync::Arc;

use mainstem_core::auth::Principal;
use mainstem_streams::LeaderLocation;

use crate::access::Right;
use crate::model::{MAX_NUMBER, canonical_name, split_context};
use crate::register::Candidate;
use crate::row::{RESERVED, Row};
use crate::state::State;
use crate::store::Store;
use crate::{Definition, Error, STREAM, Schema, SchemaId, Submission, Version, VersionId, View, compute};

/// A principal's handle to its account's registry. Every operation checks the principal's permissions. A write returns once a
/// majority has fsynced it.
#[derive(Clone)]
pub struct Scope {
    pub(crate) store: Arc<Store>,
    pub(crate) principal: Principal,
}

impl Scope {
    /// A snapshot with every write that was acknowledged before this call.
    pub async fn view(&self) -> Result<View, Error> {
        Ok(View {
            state: self.store.current().await?,
            principal: self.principal.clone(),
        })
    }

    /// Runs a query on a [`view`](Self::view), off the async runtime.
    pub async fn read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&View) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let view = self.view().await?;
        compute(move || query(&view)).await?
    }

    /// Returns a version with this schema ID, and the view that it came from. IDs never change, so known ones are served even
    /// without a quorum.
    pub async fn by_id(&self, id: SchemaId, subject: &str) -> Result<(View, Version), Error> {
        let mut view = View {
            state: self.store.recent().await?,
            principal: self.principal.clone(),
        };
        if let Some(version) = view.find_in_context(id, subject) {
            return Ok((view, version));
        }
        view = self.view().await?;
        view.find(id, subject).map(|version| (view, version))
    }

    /// The parsed schema with this ID.
    pub async fn schema(&self, id: u32) -> Result<Arc<Schema>, Error> {
        let (view, version) = self.by_id(SchemaId::Id(id), "").await?;
        compute(move || view.parse(&version)).await?
    }

    pub async fn version(&self, subject: &str, version: VersionId) -> Result<Version, Error> {
        self.view().await?.version(subject, version, false)
    }

    /// Parses a schema with its references, without registering it.
    pub async fn parse(&self, definition: Definition) -> Result<Arc<Schema>, Error> {
        self.read(|view| Ok(Candidate::new(&view.state, &view.principal, "", &definition.into())?.schema))
            .await
    }

    pub async fn lookup(&self, subject: &str, definition: Definition) -> Result<Version, Error> {
        let subject = subject.to_owned();
        self.read(move |view| view.lookup(&subject, &definition.into(), false))
            .await
    }

    /// Adds a version, or returns the one that already has this schema.
    pub async fn register(&self, subject: &str, submission: impl Into<Submission>) -> Result<Version, Error> {
        let principal = self.principal.clone();
        let submission = submission.into();
        let subject = Right::Register.check(&principal, subject)?.to_owned();
        // IDs are shared by all subjects, so choosing one needs the registry-wide permission.
        if submission.id.is_some() {
            Right::Configure.check(&principal, "")?;
        }
        self.store
            .update(move |state| {
                Candidate::new(state, &principal, &subject, &submission)?.register(&submission)
            })
            .await
    }

    /// Makes new IDs in the context of `subject` start above `id`, which another registry has used. Returns the highest ID.
    pub async fn reserve_ids(&self, subject: &str, id: u32) -> Result<u32, Error> {
        Right::Configure.check(&self.principal, "")?;
        let context = split_context(canonical_name(subject)?).0.to_owned();
        let id = id.min(MAX_NUMBER);
        let plan = move |state: &State| {
            let highest = state.max_id(&context);
            if id <= highest {
                return Ok((Vec::new(), highest));
            }
            state.check_writable(&context)?;
            state.check_space()?;
            let row = Row::Schema {
                context: context.clone(),
                id,
                guid: RESERVED,
                definition: None,
            };
            Ok((vec![row], id))
        };
        self.store.update(plan).await
    }

    /// The cluster ID that Kafka clients see.
    pub fn cluster_id(&self) -> Result<String, Error> {
        let streams = self.store.streams()?;
        Ok(Some(streams.cluster().name())
            .filter(|name| !name.is_empty())
            .unwrap_or("mainstem")
            .to_owned())
    }

    /// Returns the leader of the registry's stream, if it is another node. Writes succeed on any node, but under contention the
    /// leader's writes always win.
    pub fn remote_leader(&self) -> Option<u64> {
        let streams = self.store.streams().ok()?;
        match streams
            .cluster()
            .leader_location(&streams.find(&self.store.account, STREAM).ok()?)
        {
            LeaderLocation::Remote(node) => Some(node),
            _ => None,
        }
    }
}
