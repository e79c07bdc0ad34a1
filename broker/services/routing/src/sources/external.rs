//! Mirrors and sources of streams in other accounts. Messages are copied directly, but only while the imports would let the
//! destination's account create a consumer on the origin stream and receive its deliveries.

use std::sync::Arc;

use mainstem_core::Node;
use mainstem_core::account::Account;
use mainstem_core::auth::WildcardScope;
use mainstem_streams::Streams;
use mainstem_streams::config::{ExternalStream, StreamConfig, StreamSource};
use sha2::{Digest as _, Sha256};

use super::feed::FeedError;
use super::rules;

/// Separates account and stream where a consumer names the foreign stream that it retains messages for. No stream name has it.
pub const ACCOUNT_SEPARATOR: char = '/';

/// Returns a source's external API and deliver prefixes; `None` if it has none, or they name this node's JetStream domain.
pub(super) fn foreign<'a>(node: &Node, source: &'a StreamSource) -> Option<&'a ExternalStream> {
    let external = source.external.as_ref()?;
    (!node.domain.is_own_api(format!("{}.", external.api).as_bytes())).then_some(external)
}

/// Whether a source's origin must be behind a leaf link, because no import of `account` leads from its consumer API subjects to
/// this cluster's JetStream API.
pub(super) fn is_remote(node: &Node, account: &Account, source: &StreamSource) -> bool {
    let Some(ExternalStream { api, .. }) = foreign(node, source) else {
        return false;
    };
    let requests = rules::consumer_requests(source).into_iter().flatten();
    requests
        .flat_map(|request| account.probe_services(format!("{api}.{request}").as_bytes(), Some(0)))
        .all(|hop| local_request(node, &hop.subject).is_none())
}

/// Strips the prefix from a subject of this cluster's JetStream API, with or without its domain.
fn local_request<'a>(node: &Node, subject: &'a [u8]) -> Option<&'a [u8]> {
    subject
        .strip_prefix(b"$JS.API.")
        .or_else(|| node.domain.strip_api(subject))
}

/// Resolves the account that owns a source's origin stream, through the imports of the destination's `account`.
pub(super) fn origin_account(
    node: &Node,
    account: &Arc<Account>,
    config: &StreamConfig,
    source: &StreamSource,
) -> Result<Arc<Account>, FeedError> {
    let Some(ExternalStream { api, .. }) = foreign(node, source) else {
        return Ok(Arc::clone(account));
    };
    let exporters_of = |request: &String| {
        let exported = request.clone().into_bytes();
        let hops = account.probe_services(format!("{api}.{request}").as_bytes(), Some(0));
        // The request subject may end in a consumer filter, whose wildcards must not match more than the import allows.
        let hops = hops.into_iter().filter(move |hop| {
            local_request(node, &hop.subject) == Some(&exported)
                && hop.principal().may_publish_all(&hop.subject, WildcardScope::All)
        });
        hops.map(|hop| hop.account)
    };
    let mut exporters: Vec<_> = Vec::new();
    for requests in rules::consumer_requests(source) {
        let serves_all = |exporter: &Arc<Account>| {
            let serves = |request| exporters_of(request).any(|other| other.id == exporter.id);
            requests.iter().all(serves)
        };
        exporters.extend(requests.iter().take(1).flat_map(exporters_of).filter(serves_all));
    }
    let refuse = |reason| Err(FeedError::NotImported(reason));
    let create = || format!("{api}.CONSUMER.CREATE.{}", source.name);
    let Some(exporter) = exporters.first() else {
        return refuse(format!(
            "no service import leads from {:?} to the origin's account",
            create()
        ));
    };
    if exporters.iter().any(|other| other.id != exporter.id) {
        return refuse(format!("{:?} is imported from several accounts", create()));
    }
    check_deliveries(account, exporter, &sample_deliver_subject(config, source))?;
    Ok(Arc::clone(exporter))
}

/// A deliver subject of the form that a source's consumer has, for checking imports before the consumer exists.
pub(super) fn sample_deliver_subject(config: &StreamConfig, source: &StreamSource) -> String {
    let prefix = match &source.external {
        Some(external) if !external.deliver.is_empty() => &external.deliver,
        _ => "$JS",
    };
    match &source.consumer {
        Some(consumer) => consumer.deliver_subject.to_string(),
        None if config.mirror.is_some() => format!("{prefix}.M.JS_SRC"),
        None => format!("{prefix}.S.JS_SRC"),
    }
}

/// Checks that `account` imports a consumer's deliver subject from `exporter`.
pub(super) fn check_deliveries(
    account: &Account,
    exporter: &Account,
    subject: &str,
) -> Result<(), FeedError> {
    let hops = exporter.stream_hops(subject.as_bytes());
    if hops.iter().any(|hop| hop.account.id == account.id) {
        return Ok(());
    }
    Err(FeedError::NotImported(format!(
        "no stream import from the origin's account covers {subject:?}"
    )))
}

/// Checks that `account` may acknowledge the origin's messages, which removes them from a work-queue or interest stream.
pub(super) fn check_acknowledgements(
    account: &Account,
    exporter: &Account,
    source: &StreamSource,
) -> Result<(), FeedError> {
    let origin = &source.name;
    let consumer = source
        .consumer
        .as_ref()
        .map_or("JS_SRC", |consumer| &consumer.name);
    let subjects = [
        format!("$JS.ACK.{origin}.{consumer}.1.1.1.1.1"),
        format!("$JS.FC.{origin}.{consumer}.1"),
    ];
    let principal = exporter.importer_principal(&account.name);
    if principal.is_some_and(|principal| {
        subjects
            .iter()
            .any(|subject| principal.may_publish(subject.as_bytes()))
    }) {
        return Ok(());
    }
    Err(FeedError::NotImported(format!(
        "no service import from the origin's account covers $JS.ACK.{origin}.> or $JS.FC.{origin}.>"
    )))
}

pub(super) fn qualified_name(account: &str, stream: &str) -> String {
    format!("{account}{ACCOUNT_SEPARATOR}{stream}")
}

/// Whether `source` would create a cycle of streams across accounts. Configuration validation checks only within one account.
pub(super) fn forms_cycle(
    (node, streams): (&Node, &Streams),
    account: &str,
    config: &StreamConfig,
    source: &StreamSource,
) -> bool {
    let qualify_source = |account: &str, config: &StreamConfig, source: &StreamSource| {
        let origin = origin_account(node, &node.accounts.get_or_create(account), config, source).ok()?;
        Some(StreamSource {
            name: qualified_name(&origin.name, &source.name).into(),
            external: None,
            ..source.clone()
        })
    };
    let qualify = |account: &str, config: &StreamConfig| {
        let origin = |source: &StreamSource| qualify_source(account, config, source);
        StreamConfig {
            name: qualified_name(account, &config.name).into(),
            subjects: config.subjects.clone(),
            mirror: config.mirror.as_deref().and_then(origin).map(Into::into),
            sources: config.sources.iter().filter_map(origin).collect(),
            ..StreamConfig::default()
        }
    };
    let find = |name: &str| {
        let (account, stream) = name.rsplit_once(ACCOUNT_SEPARATOR)?;
        Some(Arc::new(qualify(account, &*streams.config(account, stream)?)))
    };
    qualify_source(account, config, source)
        .is_some_and(|first| qualify(account, config).forms_cycle(&first, &find))
}

/// The origin's name in `Nats-Stream-Source`. As in nats-server, an external stream's name gets a hash of its API prefix.
pub(super) fn name_in_header(source: &StreamSource) -> String {
    match &source.external {
        Some(external) => format!("{}:{}", source.name, digest(&external.api)),
        None => source.name.to_string(),
    }
}

/// nats-server's digest of a name, in eight letters and digits.
pub fn digest(name: &str) -> String {
    const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let digit = |byte: &u8| char::from(DIGITS[usize::from(byte % 62)]);
    Sha256::digest(name.as_bytes())[..8].iter().map(digit).collect()
}
