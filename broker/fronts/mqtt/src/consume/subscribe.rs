//! SUBSCRIBE and UNSUBSCRIBE.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use mainstem_core::limits::Limit;
use mainstem_core::{Conn, SubscribeError, subject};
use mainstem_mqtt_store::store::MESSAGES;
use mainstem_mqtt_store::subscription::{Options, Subjects, starts_with_wildcard};
use wire_mqtt::{Filter, QoS, ReasonCode, RetainHandling, Subscribe, Unsubscribe, encode};

use crate::admin::sys;
use crate::config::MqttConfig;
use crate::connection::dispatch::{Continuation, Step};
use crate::connection::{Connection, WithClient};
use crate::consume::retained::{self, ReplaySubscription};
use crate::consume::{feed, shared};
use crate::error::{CloseReason, code_of};
use crate::session::client::{Client, StreamEnd, filter_cost};
use crate::session::persistence::{self, AfterSave};

/// Average [`filter_cost`] that a session can afford for [`max_filters`] subscriptions.
const AVERAGE_FILTER_COST: usize = 512;
/// Total [`filter_cost`] after which a SUBSCRIBE yields to other connections.
const MAX_COST_PER_TURN: usize = 16 << 10;

/// Maximum number of filters in one SUBSCRIBE.
fn max_filters(config: &MqttConfig) -> usize {
    config.max_subscriptions.max(16_384)
}

/// Handles a SUBSCRIBE. `buffered` is the range of the connection's input that has already arrived behind it.
pub(crate) fn subscribe(
    connection: &Connection,
    conn: &Rc<Conn>,
    packet: &Subscribe<'_>,
    buffered: Range<u64>,
) -> Result<(), CloseReason> {
    let config = connection.local.front.config.load();
    if packet.filters().nth(max_filters(&config)).is_some() {
        Limit::MqttSubscriptions.report("refused a SUBSCRIBE with too many filters");
        return Err(CloseReason::with_text(
            ReasonCode::QUOTA_EXCEEDED,
            "too many topic filters in one SUBSCRIBE",
        ));
    }
    let max_levels = config.max_topic_levels;
    let has_too_many_levels =
        |filter: Filter<'_>| filter.filter.split('/').count() > max_levels.min(subject::MAX_TOKENS);
    if packet.filters().any(has_too_many_levels) {
        Limit::MqttTopicLevels.report("refused a topic filter");
        return Err(CloseReason::with_text(
            ReasonCode::MALFORMED_PACKET,
            "topic filter exceeds mqtt.max_topic_levels",
        ));
    }
    let owned = |filter: Filter<'_>| (filter.filter.into(), Filter { filter: "", ..filter });
    let progress = PendingSubscribe {
        is_unchanged: true,
        id: packet.id,
        subscription_id: packet.subscription_id,
        pending: packet.filters().map(owned).collect(),
        ..PendingSubscribe::default()
    };
    add_when_ready(connection, conn, progress, buffered);
    Ok(())
}

/// Waits, if necessary, until all nodes route other protocols' messages for these filters to sessions, and until this node
/// knows the end of the message stream: its replica can lack messages that other nodes have acknowledged.
fn add_when_ready(
    connection: &Connection,
    conn: &Rc<Conn>,
    progress: PendingSubscribe,
    buffered: Range<u64>,
) {
    let account_streams = connection
        .with_client(|client| client.account_streams.clone())
        .flatten();
    let (Some(account_streams), Some(store)) = (account_streams, connection.local.front.store()) else {
        return add_pending(connection, conn, progress);
    };
    let durable = progress
        .pending
        .iter()
        .filter(|(_, options)| options.qos != QoS::AtMostOnce);
    let filters = durable.map(|(filter, _)| {
        authorize(connection, filter, Options::default())?
            .subjects(filter)?
            .filters
            .pop()
    });
    let pending = account_streams.route.begin_announcements(&store, filters);
    let needs_end = |client: &mut Client| {
        client.stream_end.input_offset < buffered.start && progress.starts_stream_subscription(client)
    };
    let reads_end = store.streams.is_clustered() && connection.with_client(needs_end) == Some(true);
    if pending.is_empty() && !reads_end {
        return add_pending(connection, conn, progress);
    }
    let prepared = store.runtime.clone().spawn(async move {
        Arc::clone(&account_streams.route).announce(pending).await?;
        if reads_end {
            store.subscription_start(&account_streams).await.map(Some)
        } else {
            Ok(None)
        }
    });
    connection.session.borrow_mut().step = Some(Step::new(async move {
        let prepared = prepared.await;
        let then: Continuation = Box::new(move |connection, conn| {
            let prepared = prepared.map_err(|_| CloseReason::code(ReasonCode::UNSPECIFIED_ERROR))?;
            let end = prepared.map_err(|error| CloseReason::with_text(code_of(&error), error.to_string()))?;
            if let Some(last_seq) = end {
                let input_offset = buffered.end;
                connection.with_client(|client| {
                    client.stream_end = StreamEnd {
                        last_seq,
                        input_offset,
                    }
                });
            }
            add_pending(connection, conn, progress);
            Ok(())
        });
        then
    }));
}

/// Adds the filters of a SUBSCRIBE, over several turns if they are many.
fn add_pending(connection: &Connection, conn: &Rc<Conn>, mut progress: PendingSubscribe) {
    let mut cost = 0;
    while cost < MAX_COST_PER_TURN
        && let Some((filter, options)) = progress.pending.pop_front()
    {
        cost += filter_cost(&filter);
        let filter = Filter {
            filter: &filter,
            ..options
        };
        let added = add(connection, conn, &filter, &mut progress);
        progress.codes.push(match added {
            Ok(qos) => [
                ReasonCode::GRANTED_QOS_0,
                ReasonCode::GRANTED_QOS_1,
                ReasonCode::GRANTED_QOS_2,
            ][qos as usize],
            Err(code) => code,
        });
    }
    if cost >= MAX_COST_PER_TURN {
        connection.session.borrow_mut().step = Some(Step::next_turn(Box::new(|connection, conn| {
            add_pending(connection, conn, progress);
            Ok(())
        })));
    } else if progress.groups.is_empty() {
        finish(connection, conn, progress);
    } else {
        join_groups(connection, progress);
    }
}

/// A SUBSCRIBE in progress: its reason codes so far, and the work remaining before and after SUBACK.
#[derive(Default)]
struct PendingSubscribe {
    id: u16,
    subscription_id: u32,
    /// Filters that are still to be added, with their options.
    pending: VecDeque<(Box<str>, Filter<'static>)>,
    codes: Vec<ReasonCode>,
    /// Whether every filter so far was already subscribed to with the same options.
    is_unchanged: bool,
    /// Subscriptions that get retained messages, keyed by filter so that a repeated one is replayed once.
    replays: BTreeMap<Box<str>, ReplaySubscription>,
    /// Shared subscriptions that need a consumer, each with its index in `codes`.
    groups: Vec<(usize, Box<str>)>,
}

impl PendingSubscribe {
    /// Whether a filter is an unshared subscription with QoS 1 or 2 that the client does not have yet.
    fn starts_stream_subscription(&self, client: &Client) -> bool {
        self.pending.iter().any(|(filter, wanted)| {
            wanted.qos != QoS::AtMostOnce
                && client
                    .subscriptions
                    .get(filter)
                    .is_none_or(|old| old.qos == QoS::AtMostOnce)
                && Options::default()
                    .subjects(filter)
                    .is_some_and(|subjects| subjects.group.is_none())
        })
    }
}

/// Creates the consumers of the shared subscriptions, joins their groups, and finishes the SUBSCRIBE.
fn join_groups(connection: &Connection, mut progress: PendingSubscribe) {
    let account_streams = connection
        .with_client(|client| client.account_streams.clone())
        .flatten();
    let (Some(account_streams), Some(store)) = (account_streams, connection.local.front.store()) else {
        return;
    };
    let filters: Vec<Box<str>> = progress.groups.iter().map(|(_, filter)| filter.clone()).collect();
    let created = store.runtime.clone().spawn(async move {
        let mut created = Vec::new();
        for filter in filters {
            created.push(
                store
                    .ensure_share_consumer(&account_streams.account.name, &filter)
                    .await,
            );
        }
        created
    });
    connection.session.borrow_mut().step = Some(Step::new(async move {
        let created = created.await;
        let then: Continuation = Box::new(move |connection, conn| {
            let created = created.map_err(|_| CloseReason::code(ReasonCode::UNSPECIFIED_ERROR))?;
            for ((index, filter), created) in std::mem::take(&mut progress.groups).into_iter().zip(created) {
                let options = connection.with_client(|client| client.subscriptions.get(&filter).copied());
                let joined = match (created.map_err(|error| code_of(&error)), options.flatten()) {
                    (Ok(since), Some(options)) => {
                        shared::join(connection, conn, &filter, options, since).map_err(refusal_code)
                    }
                    (Err(ReasonCode::QUOTA_EXCEEDED), _) => Err(ReasonCode::QUOTA_EXCEEDED),
                    // SUBACK has no "server unavailable" code.
                    _ => Err(ReasonCode::UNSPECIFIED_ERROR),
                };
                if let Err(code) = joined {
                    progress.codes[index] = code;
                    remove(connection, conn, &filter);
                }
            }
            finish(connection, conn, progress);
            Ok(())
        });
        then
    }));
}

/// Schedules the retained messages, and sends SUBACK once the session's subscriptions are saved.
fn finish(connection: &Connection, conn: &Rc<Conn>, progress: PendingSubscribe) {
    if !progress.replays.is_empty() {
        let replays: Vec<ReplaySubscription> = progress.replays.into_values().collect();
        sys::send_initial_values(connection, &replays);
        retained::request(connection, replays);
    }
    let mut packet = Vec::new();
    let is_committed = connection.with_client(|client| {
        encode::suback(&mut packet, client.version, progress.id, &progress.codes);
        progress.is_unchanged
            && !progress.codes.iter().any(|code| code.is_error())
            && !client.save_state.has_waiting_responses()
    });
    match is_committed {
        Some(true) => connection
            .local
            .worker
            .enqueue(conn, |out| out.extend_from_slice(&packet)),
        _ => persistence::save(connection, conn, Some(AfterSave::Respond(packet))),
    }
}

fn refusal_code(error: SubscribeError) -> ReasonCode {
    match error {
        SubscribeError::BadSubject => ReasonCode::TOPIC_FILTER_INVALID,
        // The Paho conformance tests accept no other code.
        SubscribeError::Forbidden => ReasonCode::UNSPECIFIED_ERROR,
        SubscribeError::AccountLimit | SubscribeError::GroupLimit => ReasonCode::QUOTA_EXCEEDED,
    }
}

fn add(
    connection: &Connection,
    conn: &Rc<Conn>,
    filter: &Filter<'_>,
    progress: &mut PendingSubscribe,
) -> Result<QoS, ReasonCode> {
    let config = connection.local.front.config.load();
    if filter.filter.len() > config.max_topic_bytes {
        Limit::MqttTopic.report("refused a topic filter");
        return Err(ReasonCode::TOPIC_FILTER_INVALID);
    }
    let max_cost = max_filters(&config).saturating_mul(AVERAGE_FILTER_COST);
    let client_state = connection.with_client(|client| {
        let old = client.subscriptions.get(filter.filter).copied();
        let is_full = old.is_none()
            && (client.subscriptions.len() >= config.max_subscriptions
                || client.filter_cost + filter_cost(filter.filter) > max_cost);
        let count = client.subscriptions.len();
        (
            old,
            is_full,
            count,
            client.account_streams.clone(),
            client.is_bridge,
        )
    });
    let (old, is_full, count, account_streams, is_bridge) =
        client_state.ok_or(ReasonCode::UNSPECIFIED_ERROR)?;
    if old.is_none() && !conn.allows_subscription(count) {
        return Err(ReasonCode::QUOTA_EXCEEDED);
    }
    if is_full {
        Limit::MqttSubscriptions.report("refused a subscription");
        return Err(ReasonCode::QUOTA_EXCEEDED);
    }
    let options = Options {
        qos: match account_streams {
            Some(_) => filter.qos,
            None => QoS::AtMostOnce,
        },
        no_local: filter.no_local || is_bridge,
        retain_as_published: filter.retain_as_published || is_bridge,
        starts_with_wildcard: starts_with_wildcard(filter.filter),
        is_parent_level: false,
        excludes_parent: false,
        subscription_id: progress.subscription_id,
    };
    let options =
        authorize(connection, filter.filter, options).ok_or(refusal_code(SubscribeError::Forbidden))?;
    progress.is_unchanged &= old == Some(options);
    // Keep the replaced subscription's pending messages.
    let since = old
        .filter(|old| old.qos != QoS::AtMostOnce)
        .map(|_| start_of(connection, filter.filter));
    let Subjects { group, filters } =
        set(connection, conn, filter.filter, options, since).map_err(refusal_code)?;
    let sends_retained = match filter.retain_handling {
        RetainHandling::Send => true,
        RetainHandling::SendIfNew => old.is_none(),
        RetainHandling::DontSend => false,
    };
    if sends_retained && group.is_none() && account_streams.is_some() {
        progress.replays.insert(filter.filter.into(), (filters, options));
    } else if group.is_some() && options.qos != QoS::AtMostOnce {
        progress.groups.push((progress.codes.len(), filter.filter.into()));
    } else if group.is_some() {
        shared::leave(connection, conn, filter.filter);
    }
    Ok(options.qos)
}

/// The last sequence that predates an existing subscription, or 0.
fn start_of(connection: &Connection, filter: &str) -> u64 {
    connection
        .with_client(|client| client.outbox.start_of(filter))
        .unwrap_or(0)
}

fn authorize(connection: &Connection, filter: &str, options: Options) -> Option<Options> {
    connection.with_client(|client| options.authorize(&client.principal, filter))?
}

/// Adds or replaces a subscription; `since` is as in [`register`]. After an error, the client has no subscription for this
/// filter.
fn set(
    connection: &Connection,
    conn: &Rc<Conn>,
    filter: &str,
    options: Options,
    since: Option<u64>,
) -> Result<Subjects, SubscribeError> {
    let subjects = options.subjects(filter).ok_or(SubscribeError::BadSubject)?;
    let old = connection.with_client(|client| client.remove_subscription(filter));
    if let Some(old) = old.flatten()
        && let Some(subjects) = old.subjects(filter)
    {
        unregister(connection, conn, &subjects, old);
    }
    connection.with_client(|client| client.insert_subscription(filter, options));
    let feed_start = register(connection, conn, &subjects, options, since).inspect_err(|_| {
        remove(connection, conn, filter);
    })?;
    if let (Some(since), None) = (feed_start, since) {
        let position = feed::position(&connection.local, conn.account());
        connection.with_client(|client| client.outbox.add_subscription(filter, since, position));
    }
    Ok(subjects)
}

/// Registers a subscription with the core and, for unshared QoS 1 and 2, with the feed. The feed skips messages up to `since`,
/// which defaults to the stream's current end. Returns that sequence if the feed is used.
fn register(
    connection: &Connection,
    conn: &Rc<Conn>,
    subjects: &Subjects,
    options: Options,
    since: Option<u64>,
) -> Result<Option<u64>, SubscribeError> {
    let worker = &connection.local.worker;
    for (index, filter) in subjects.filters.iter().enumerate() {
        let id = options.for_filter(index).id(filter, subjects.group.as_deref());
        worker.subscribe(conn, filter, subjects.group.as_deref(), &id)?;
    }
    sys::on_subscribe(connection, conn, subjects);
    let client_state =
        connection.with_client(|client| Some((client.account_streams.clone()?, client.publisher_mark())));
    let (Some((account_streams, client)), Some(store)) =
        (client_state.flatten(), connection.local.front.store())
    else {
        return Ok(None);
    };
    if options.qos == QoS::AtMostOnce || subjects.group.is_some() {
        return Ok(None);
    }
    let tail = match since {
        Some(_) => None,
        None => store
            .streams
            .reads()
            .tail(&account_streams.account.name, MESSAGES.name, 1)
            .ok(),
    };
    let mut interests = connection.local.state.interests.borrow_mut();
    let interest = interests.entry(account_streams.account.id).or_default();
    interest.position = interest.position.max(
        account_streams
            .feed_start_seq
            .load(std::sync::atomic::Ordering::Relaxed),
    );
    // Without a local replica, the feed's position is the best estimate of the stream's end.
    let local_end = tail.map_or(interest.position.saturating_sub(1), |tail| tail.last_seq());
    let read_end = connection.with_client(|client| client.stream_end.last_seq);
    let since = since.unwrap_or(local_end.max(read_end.unwrap_or(0)));
    for (index, filter) in subjects.filters.iter().enumerate() {
        interest.add(filter, (conn.id(), client), options.for_filter(index), since);
    }
    Ok(Some(since))
}

/// Removes a subscription from the core and the feed.
pub(crate) fn unregister(connection: &Connection, conn: &Rc<Conn>, subjects: &Subjects, options: Options) {
    for (index, filter) in subjects.filters.iter().enumerate() {
        let options = options.for_filter(index);
        if let Some(subscription) = conn.subscription(&options.id(filter, subjects.group.as_deref())) {
            connection.local.worker.unsubscribe(&subscription);
        }
        let mut interests = connection.local.state.interests.borrow_mut();
        if subjects.group.is_none()
            && let Some(interest) = interests.get_mut(&conn.account())
        {
            interest.remove(filter, conn.id(), options.is_parent_level);
        }
    }
}

pub(crate) fn unsubscribe(connection: &Connection, conn: &Rc<Conn>, packet: &Unsubscribe<'_>) {
    let mut codes = Vec::new();
    for filter in packet.filters() {
        codes.push(if remove(connection, conn, filter) {
            ReasonCode::SUCCESS
        } else {
            ReasonCode::NO_SUBSCRIPTION_EXISTED
        });
    }
    let unsuback = connection.with_client(|client| {
        let mut unsuback = Vec::new();
        encode::unsuback(&mut unsuback, client.version, packet.id, &codes);
        unsuback
    });
    if let Some(unsuback) = unsuback {
        persistence::save(connection, conn, Some(AfterSave::Respond(unsuback)));
    }
}

/// Removes a client's subscription, and returns whether it existed.
pub(crate) fn remove(connection: &Connection, conn: &Rc<Conn>, filter: &str) -> bool {
    let old = connection.with_client(|client| client.remove_subscription(filter));
    let Some(old) = old.flatten() else { return false };
    if let Some(subjects) = old.subjects(filter) {
        unregister(connection, conn, &subjects, old);
        connection.with_client(|client| {
            client.outbox.remove_subscription(filter);
            client.replays.cancel(|filters| *filters == subjects.filters);
        });
    }
    shared::leave(connection, conn, filter);
    true
}

/// Continues a session's subscription, as far as the user's current permissions allow.
///
/// # Errors
/// The account is at its subscription limit.
pub(crate) fn resume(
    connection: &Connection,
    conn: &Rc<Conn>,
    filter: &str,
    options: Options,
) -> Result<(), ReasonCode> {
    let Some(options) = authorize(connection, filter, options) else {
        remove(connection, conn, filter);
        tracing::info!(
            "{} - subscription removed: not authorized",
            connection.label(conn)
        );
        return Ok(());
    };
    let subjects = set(
        connection,
        conn,
        filter,
        options,
        Some(start_of(connection, filter)),
    )
    .map_err(refusal_code)?;
    if subjects.group.is_some() && options.qos != QoS::AtMostOnce {
        shared::join(connection, conn, filter, options, 0).map_err(refusal_code)?;
    }
    Ok(())
}

/// Ends or narrows the subscriptions that the client's permissions no longer cover.
pub(crate) fn recheck(connection: &Connection, conn: &Rc<Conn>) {
    let all = connection.with_client(|client| {
        client
            .principal
            .is_restricted()
            .then(|| client.subscriptions.clone())
    });
    let mut affected = all.flatten().unwrap_or_default();
    affected.retain(|filter, options| authorize(connection, filter, *options) != Some(*options));
    for (filter, options) in &affected {
        if let Err(code) = resume(connection, conn, filter, *options) {
            connection.close(CloseReason::code(code));
        }
    }
    if !affected.is_empty() {
        persistence::save(connection, conn, None);
    }
}
