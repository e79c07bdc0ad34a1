//! The live view, which shows messages on a subject or MQTT filter as they are published. The viewer's node polls all nodes.

mod capture;
mod http;

use std::sync::Arc;

use bytes::Bytes;
use mainstem_auth::Actor;
use mainstem_core::auth::{Principal, WildcardScope};
use mainstem_core::{address, subject};
use mainstem_mqtt_store::admin::retained;
use mainstem_streams::StoredMessage;
use mainstem_streams::config::is_republish_target;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use self::capture::{Captured, MAX_PART_BYTES};
pub(crate) use self::capture::{Captures, CollectLive, EndLive};
pub(crate) use self::http::routes;
use super::entry::Entry;
use super::model::Message;
use super::payload::Decoding;
use super::{authorize, lossy_text, require};
use crate::calls::NodeCall as _;
use crate::{Kind, Result, Service};

const MAX_FILTER_BYTES: usize = 2048;

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum LiveKind {
    #[default]
    Subject,
    Mqtt,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct LiveQuery {
    /// The syntax of `filter`: `subject` (the default) or `mqtt`.
    #[serde(default)]
    #[param(inline, required = false)]
    kind: LiveKind,
    /// A subject such as `orders.>`, or an MQTT filter such as `sensors/+/temperature`.
    filter: String,
}

#[derive(Serialize, ToSchema)]
struct LiveBatch {
    /// The captured messages, oldest first. `position` numbers the messages of this view.
    items: Vec<Message>,
    /// Messages since the last batch that did not fit in the buffers.
    skipped: u64,
    /// A node was not watched for a time, so an unknown number of messages is absent.
    gap: bool,
    /// Nodes that did not answer. Their messages are late or absent.
    missing: Vec<String>,
    /// The user's permissions may hide some messages.
    restricted: bool,
    /// A warning if the subject looks like an MQTT filter.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

#[derive(Clone, Deserialize, Serialize)]
struct Selection {
    kind: LiveKind,
    /// The subject filters to watch. An MQTT filter that ends in `/#` needs two, because it also matches its parent level.
    filters: Vec<String>,
}

impl Selection {
    fn new(query: &LiveQuery) -> Result<Self> {
        let LiveQuery { kind, filter } = query;
        require(
            filter.len() <= MAX_FILTER_BYTES,
            &format!("the filter is longer than {MAX_FILTER_BYTES} bytes"),
        )?;
        let (noun, filters) = match kind {
            LiveKind::Subject => (
                "subject",
                subject::is_valid_filter(filter.as_bytes()).then(|| vec![filter.clone()]),
            ),
            LiveKind::Mqtt => ("topic filter", retained::subjects(filter)),
        };
        Ok(Self {
            kind: *kind,
            filters: filters
                .ok_or_else(|| Kind::Invalid.with(format!("{filter:?} is not a valid {noun}")))?,
        })
    }

    /// Whether the live view shows `principal` a message on `subject`, which already matches the view's filters.
    fn shows(&self, principal: &Principal, subject: &[u8]) -> bool {
        // In MQTT, a leading wildcard does not match a topic that starts with `$`.
        let is_hidden = self.kind == LiveKind::Mqtt
            && subject.starts_with(b"$")
            && !self.filters.iter().any(|filter| filter.starts_with('$'));
        !is_hidden && principal.may_receive(subject) && !is_withheld(principal, subject)
    }
}

/// Whether a subject or filter is hidden from `principal`. Replies and API requests can contain messages of other subjects, so
/// only users who may read everything can watch them.
fn is_withheld(principal: &Principal, subject: &[u8]) -> bool {
    let carries_others = !is_republish_target(subject)
        || subject::is_inbox(subject)
        || subject::is_reserved_reply(subject)
        || subject.starts_with(subject::CORRELATED_PREFIX);
    carries_others && !(principal.may_receive_all(b">", WildcardScope::All) && principal.may_use_all_groups())
}

/// An open live view of published messages. Dropping it stops the message capture on the nodes.
struct LiveView {
    service: Arc<Service>,
    actor: Actor,
    filter: String,
    call: CollectLive,
    has_begun: bool,
    last_position: u64,
}

impl LiveView {
    /// Opens a live view, and starts its capture on this node. `login` is the actor's principal in its own account.
    async fn open(service: &Arc<Service>, actor: Actor, login: &Principal, query: LiveQuery) -> Result<Self> {
        let mut view = Self {
            service: Arc::clone(service),
            call: CollectLive {
                view: rand::random(),
                account: actor.account().name.clone(),
                selection: Selection::new(&query)?,
                restricted: None,
            },
            actor,
            filter: query.filter,
            has_begun: false,
            last_position: 0,
        };
        view.authorize(login)?;
        // Start the local capture now, so that the request itself fails if too many views are open.
        let started = view.call.clone().run(service).await;
        started.inspect_err(|error| {
            tracing::warn!(account = view.call.account, "refused a live view: {error}")
        })?;
        Ok(view)
    }

    /// Checks the actor's current role and permissions.
    fn authorize(&mut self, login: &Principal) -> Result<()> {
        self.actor = self.actor.renew()?;
        let principal = self.actor.principal();
        self.call.restricted = if principal.is_restricted()
            && let Some(owner) = login.owner()
        {
            Some((owner.to_owned(), login.account().name.clone()))
        } else {
            None
        };
        let first = self.call.selection.filters.first();
        let is_allowed = first.is_some_and(|filter| principal.may_subscribe(filter.as_bytes(), None));
        authorize(is_allowed, "subscribe to", &self.filter)?;
        if first.is_some_and(|filter| is_withheld(principal, filter.as_bytes())) {
            return Err(Kind::Forbidden.with(format!(
                "permission denied to watch {:?}: inboxes and the broker's API subjects carry other subjects' messages, so they require permission to read everything",
                self.filter
            )));
        }
        Ok(())
    }

    /// Returns the messages published since the last call. The first call starts the capture on all other reachable nodes.
    async fn collect(&mut self, login: &Principal) -> Result<LiveBatch> {
        let service = Arc::clone(&self.service);
        let mut cluster = service.cluster_query()?;
        let replies = cluster.call_all(&self.call).await;
        self.authorize(login)?;
        let skipped = replies.iter().map(|reply| reply.skipped).sum();
        let gap = self.has_begun && replies.iter().any(|reply| reply.is_new);
        self.has_begun = true;
        let mut captured: Vec<_> = replies.into_iter().flat_map(|reply| reply.messages).collect();
        captured.sort_by_key(|message| message.time_ns);
        let (sizes, entries): (Vec<_>, Vec<_>) = captured
            .into_iter()
            .filter_map(|message| Some((message.size, self.entry(message)?)))
            .unzip();
        let mut items = service
            .render(&self.actor, entries, MAX_PART_BYTES, Decoding::Readable)
            .await?;
        for (message, size) in items.iter_mut().zip(sizes) {
            if let Some(value) = &mut message.value
                && size > MAX_PART_BYTES
            {
                (value.size, value.truncated) = (size, true);
            }
        }
        Ok(LiveBatch {
            items,
            skipped,
            gap,
            missing: cluster.missing,
            restricted: self.actor.principal().is_restricted(),
            warnings: match self.call.selection.kind {
                LiveKind::Subject => Vec::from_iter(address::mqtt_filter_warning(&self.filter)),
                LiveKind::Mqtt => Vec::new(),
            },
        })
    }

    /// Converts a captured message for display. Returns `None` if the viewer's current permissions hide the message.
    fn entry(&mut self, captured: Captured) -> Option<Entry> {
        let principal = self.actor.principal();
        let selection = &self.call.selection;
        let has_headers = captured.headers.is_some();
        let mut payload = captured.payload.0;
        // If truncation split a UTF-8 character, drop the partial character so that the payload still displays as text.
        if captured.size > payload.len()
            && let Err(error) = str::from_utf8(&payload)
            && error.error_len().is_none()
        {
            payload.truncate(error.valid_up_to());
        }
        let message = StoredMessage {
            seq: self.last_position + 1,
            timestamp_ns: captured.time_ns,
            subject: captured.subject.0.into(),
            headers: captured
                .headers
                .map_or_else(Bytes::new, |headers| headers.0.into()),
            payload: payload.into(),
            last_seq: 0,
            pending: 0,
        };
        let mut entry = Entry::from_stream(&message, principal)?;
        if !selection.shows(principal, &message.subject) {
            return None;
        }
        let mut topic = Vec::new();
        if selection.kind == LiveKind::Mqtt && address::to_topic(&message.subject, &mut topic) {
            entry.address = lossy_text(&topic);
        }
        let reply = &captured.reply.0;
        if !reply.is_empty() {
            entry.properties.insert("reply_to".into(), lossy_text(reply));
        }
        if !has_headers {
            let note = format!("omitted: longer than {MAX_PART_BYTES} bytes");
            entry.properties.insert("headers".into(), note);
        }
        entry.header_block = None;
        self.last_position += 1;
        Some(entry)
    }
}

impl Drop for LiveView {
    fn drop(&mut self) {
        let service = Arc::clone(&self.service);
        let end = EndLive { view: self.call.view };
        self.service.runtime.spawn(async move {
            if let Ok(mut cluster) = service.cluster_query() {
                cluster.call_all(&end).await;
            }
        });
    }
}
