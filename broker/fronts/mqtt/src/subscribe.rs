//! SUBSCRIBE and UNSUBSCRIBE.

use std::rc::Rc;

use mainstem_core::{Conn, SubscribeError, subject};
use wire_mqtt::{Filter, QoS, ReasonCode, RetainHandling, Subscribe, Unsubscribe, encode};

use crate::client::{Options, Subjects, is_wild};
use crate::connection::{Connection, WithClient};
use crate::error::{CloseReason, code_of};
use crate::operate::sys;
use crate::retained::{self, Wanted};
use crate::saved::{self, After};
use crate::session::{Step, Then};
use crate::shares;
use crate::store::MESSAGES;

/// SUBSCRIBE.
pub(crate) fn subscribe(
    connection: &Connection,
    conn: &Rc<Conn>,
    packet: &Subscribe<'_>,
) -> Result<(), CloseReason> {
    let most = connection.local.front.config.load().max_topic_levels;
    let is_absurd = |filter: Filter<'_>| filter.filter.split('/').count() > most.min(subject::MAX_TOKENS);
    if packet.filters().any(is_absurd) {
        return Err(CloseReason::told(
            ReasonCode::MALFORMED_PACKET,
            "topic filter exceeds mqtt.max_topic_levels",
        ));
    }
    let mut answer = Answer {
        id: packet.id,
        ..Answer::default()
    };
    for filter in packet.filters() {
        let added = add(connection, conn, &filter, packet.subscription_id, &mut answer);
        answer.codes.push(match added {
            Ok(qos) => [
                ReasonCode::GRANTED_QOS_0,
                ReasonCode::GRANTED_QOS_1,
                ReasonCode::GRANTED_QOS_2,
            ][qos as usize],
            Err(code) => code,
        });
    }
    match answer.groups.is_empty() {
        true => finish(connection, conn, answer),
        false => join_groups(connection, answer),
    }
    Ok(())
}

/// What a client is told of its SUBSCRIBE, and what is to be done before and after that.
#[derive(Default)]
struct Answer {
    id: u16,
    codes: Vec<ReasonCode>,
    wanted: Vec<Wanted>,
    /// Shared subscriptions whose consumers have to be there, with their places among the codes.
    groups: Vec<(usize, Box<str>)>,
}

/// Becomes a member of groups.
fn join_groups(connection: &Connection, mut answer: Answer) {
    let shelf = connection.with_client(|client| client.shelf.clone()).flatten();
    let (Some(shelf), Some(store)) = (shelf, connection.local.front.store()) else {
        return;
    };
    let filters: Vec<Box<str>> = answer.groups.iter().map(|(_, filter)| filter.clone()).collect();
    let made = store.runtime.clone().spawn(async move {
        let mut made = Vec::new();
        for filter in filters {
            made.push(store.make_share(&shelf.account.name, &filter).await);
        }
        made
    });
    connection.session.borrow_mut().step = Some(Step::new(async move {
        let made = made.await;
        let then: Then = Box::new(move |connection, conn| {
            let made = made.map_err(|_| CloseReason::code(ReasonCode::UNSPECIFIED_ERROR))?;
            for ((at, filter), made) in std::mem::take(&mut answer.groups).into_iter().zip(made) {
                let options = connection.with_client(|client| client.subscriptions.get(&filter).copied());
                match (made, options.flatten()) {
                    (Ok(()), Some(options)) => shares::join(connection, conn, &filter, options),
                    (Err(error), _) => {
                        // SUBACK has no word for a server that is not available.
                        answer.codes[at] = match code_of(&error) {
                            ReasonCode::QUOTA_EXCEEDED => ReasonCode::QUOTA_EXCEEDED,
                            _ => ReasonCode::UNSPECIFIED_ERROR,
                        };
                        remove(connection, conn, &filter);
                    }
                    (Ok(()), None) => {}
                }
            }
            finish(connection, conn, answer);
            Ok(())
        });
        then
    }));
}

/// SUBACK, when the session is safe as it is now, and the retained messages.
fn finish(connection: &Connection, conn: &Rc<Conn>, answer: Answer) {
    let packet = connection.with_client(|client| {
        let mut packet = Vec::new();
        encode::suback(&mut packet, client.version, answer.id, &answer.codes);
        packet
    });
    if let Some(packet) = packet {
        saved::save(connection, conn, Some(After::Say(packet)));
    }
    if !answer.wanted.is_empty() {
        sys::greet(connection, &answer.wanted);
        connection.with_client(|client| {
            client.live.get_mut().get_or_insert_default();
        });
        retained::look_up(connection, answer.wanted, None);
    }
}

fn add(
    connection: &Connection,
    conn: &Rc<Conn>,
    filter: &Filter<'_>,
    subscription_id: u32,
    answer: &mut Answer,
) -> Result<QoS, ReasonCode> {
    let config = connection.local.front.config.load();
    if filter.filter.len() > config.max_topic_bytes {
        return Err(ReasonCode::TOPIC_FILTER_INVALID);
    }
    let subjects = Subjects::of(filter.filter, config.max_topic_levels.min(subject::MAX_TOKENS));
    let mut subjects = subjects.ok_or(ReasonCode::TOPIC_FILTER_INVALID)?;
    let group = subjects.group.clone();
    let group = group.as_deref();
    let permissions = conn.permissions();
    let may = |subject: &Vec<u8>| {
        permissions
            .as_ref()
            .is_none_or(|rights| rights.may_subscribe(subject, group))
    };
    let is_below = subjects.filters.len() > 1 && !may(&subjects.filters[1]);
    if is_below {
        subjects.filters.truncate(1);
    }
    if !subjects.filters.iter().all(may) {
        // Which official tests want: they know no other refusal.
        return Err(ReasonCode::UNSPECIFIED_ERROR);
    }
    let known = connection.with_client(|client| {
        let old = client.subscriptions.get(filter.filter).copied();
        let is_full = old.is_none() && client.subscriptions.len() >= config.max_subscriptions;
        (old, is_full, client.shelf.clone(), client.is_bridge)
    });
    let (old, is_full, shelf, is_bridge) = known.ok_or(ReasonCode::UNSPECIFIED_ERROR)?;
    if is_full {
        return Err(ReasonCode::QUOTA_EXCEEDED);
    }
    let options = Options {
        qos: match shelf {
            Some(_) => filter.qos,
            None => QoS::AtMostOnce,
        },
        no_local: filter.no_local || is_bridge,
        retain_as_published: filter.retain_as_published || is_bridge,
        is_wild: is_wild(filter.filter),
        is_above: false,
        is_below,
        subscription_id,
    };
    if let Some((old, subjects)) = old.and_then(|old| Some((old, old.subjects(filter.filter)?))) {
        end(connection, conn, &subjects, old);
    }
    let is_new = old.is_none();
    // What is on its way to the one before is not lost.
    let since = old.filter(|old| old.qos != QoS::AtMostOnce).map(|_| 0);
    let begun = begin(connection, conn, &subjects, options, since);
    if let Err(error) = begun {
        end(connection, conn, &subjects, options);
        connection.with_client(|client| client.subscriptions.remove(filter.filter));
        return Err(match error {
            SubscribeError::BadSubject => ReasonCode::TOPIC_FILTER_INVALID,
            SubscribeError::AccountLimit | SubscribeError::GroupLimit => ReasonCode::QUOTA_EXCEEDED,
        });
    }
    connection.with_client(|client| {
        client.subscriptions.insert(filter.filter.into(), options);
        if let (Ok(Some(since)), None) = (begun, since) {
            client.outbox.begin(filter.filter, since);
        }
    });
    let is_wanted = match filter.retain_handling {
        RetainHandling::Send => true,
        RetainHandling::SendIfNew => is_new,
        RetainHandling::DontSend => false,
    };
    if is_wanted && group.is_none() && shelf.is_some() {
        answer.wanted.push((subjects.filters, options));
    } else if group.is_some() && options.qos != QoS::AtMostOnce {
        answer.groups.push((answer.codes.len(), filter.filter.into()));
    } else if group.is_some() {
        shares::part(connection, conn, filter.filter);
    }
    Ok(options.qos)
}

/// Makes a subscription known to the core, and to the feed if it wants stored messages. `since`: it has those up to there;
/// `None`: it begins now. Returns the last message that the feed does not bring.
pub(crate) fn begin(
    connection: &Connection,
    conn: &Rc<Conn>,
    subjects: &Subjects,
    options: Options,
    since: Option<u64>,
) -> Result<Option<u64>, SubscribeError> {
    let worker = &connection.local.worker;
    for (index, filter) in subjects.filters.iter().enumerate() {
        let id = options.at(index).id(filter);
        worker.subscribe(conn, filter, subjects.group.as_deref(), &id)?;
    }
    sys::subscribed(connection, conn, subjects);
    let known = connection.with_client(|client| Some((client.shelf.clone()?, client.mark())));
    let (Some((shelf, client)), Some(store)) = (known.flatten(), connection.local.front.store()) else {
        return Ok(None);
    };
    if options.qos == QoS::AtMostOnce || subjects.group.is_some() {
        return Ok(None);
    }
    let tail = match since {
        Some(_) => None,
        None => store.streams.tail(&shelf.account.name, MESSAGES.name, 1).ok(),
    };
    let mut interests = connection.local.own.interests.borrow_mut();
    let interest = interests.entry(shelf.account.id).or_default();
    interest.position = interest
        .position
        .max(shelf.fed_from.load(std::sync::atomic::Ordering::Relaxed));
    // Where there is no replica, what has come here is the best that is known.
    let since = since.or(tail.map(|tail| tail.last_seq()));
    let since = since.unwrap_or(interest.position.saturating_sub(1));
    for (index, filter) in subjects.filters.iter().enumerate() {
        interest.add(filter, (conn.id(), client), options.at(index), since);
    }
    Ok(Some(since))
}

/// Ends a subscription.
pub(crate) fn end(connection: &Connection, conn: &Rc<Conn>, subjects: &Subjects, options: Options) {
    for (index, filter) in subjects.filters.iter().enumerate() {
        let options = options.at(index);
        if let Some(subscription) = conn.subscription(&options.id(filter)) {
            connection.local.worker.unsubscribe(&subscription);
        }
        let mut interests = connection.local.own.interests.borrow_mut();
        if let Some(interest) = interests.get_mut(&conn.account()) {
            interest.remove(filter, conn.id(), options.is_above);
        }
    }
}

/// UNSUBSCRIBE.
pub(crate) fn unsubscribe(connection: &Connection, conn: &Rc<Conn>, packet: &Unsubscribe<'_>) {
    let mut codes = Vec::new();
    for filter in packet.filters() {
        codes.push(match remove(connection, conn, filter) {
            true => ReasonCode::SUCCESS,
            false => ReasonCode::NO_SUBSCRIPTION_EXISTED,
        });
    }
    let answer = connection.with_client(|client| {
        let mut answer = Vec::new();
        encode::unsuback(&mut answer, client.version, packet.id, &codes);
        answer
    });
    if let Some(answer) = answer {
        saved::save(connection, conn, Some(After::Say(answer)));
    }
}

/// Ends a client's subscription; false: there is none.
pub(crate) fn remove(connection: &Connection, conn: &Rc<Conn>, filter: &str) -> bool {
    let old = connection.with_client(|client| client.subscriptions.remove(filter));
    let Some(old) = old.flatten() else { return false };
    if let Some(subjects) = old.subjects(filter) {
        end(connection, conn, &subjects, old);
        connection.with_client(|client| {
            client.outbox.end(filter);
            for (wanted, _) in &mut client.retained {
                wanted.retain(|(filters, _)| *filters != subjects.filters);
            }
            client.retained.retain(|(wanted, _)| !wanted.is_empty());
        });
    }
    shares::part(connection, conn, filter);
    true
}

/// Ends the subscriptions that the client may not have any more.
pub(crate) fn recheck(connection: &Connection, conn: &Rc<Conn>) {
    let Some(rights) = conn.permissions() else { return };
    let all = connection.with_client(|client| client.subscriptions.clone());
    for (filter, options) in all.into_iter().flatten() {
        let Some(subjects) = options.subjects(&filter) else {
            continue;
        };
        let group = subjects.group.as_deref();
        if !subjects
            .filters
            .iter()
            .all(|subject| rights.may_subscribe(subject, group))
        {
            remove(connection, conn, &filter);
            tracing::info!(
                "{} - subscription removed: not authorized",
                connection.label(conn)
            );
        }
    }
}
