//! Keys of a user's or role's permissions.

use mainstem_core::config::{Permissions, ResponsePermission, SubjectPermission};

use super::fields::{FieldValue, at, section};
use super::rules::{NAME_OR_PREFIX, SUBJECT, SUBJECT_AND_QUEUE};
use super::{HOUR_MS, MAX_COUNT};
use crate::kind::{Kind, Value};
use crate::schema::{Field, Key, Section};

pub static PERMISSIONS: &[Key<Permissions>] = &[
    Key::tree(
        "publish",
        section!(Permissions, publish, SUBJECTS),
        "Publish permissions.",
    ),
    Key::tree(
        "subscribe",
        section!(Permissions, subscribe, SUBSCRIBE),
        "Subscribe permissions. Follow a subject with a space and a queue group to match only that group.",
    ),
    Key::tree(
        "configure",
        section!(Permissions, configure, SUBJECTS),
        "Further restricts which queues ($QUEUE.NAME) and exchanges ($EXCHANGE.NAME) can be declared, changed and deleted.",
    ),
    Key::tree(
        "groups",
        section!(Permissions, groups, NAMES),
        "Restricts the Kafka consumer groups that can be used.",
    ),
    Key::tree(
        "transactional_ids",
        section!(Permissions, transactional_ids, NAMES),
        "Restricts the Kafka transactional IDs that can be used.",
    ),
    Key::tree(
        "allow_responses",
        &Section {
            keys: RESPONSES,
            get: |permissions: &Permissions| permissions.allow_responses,
            put: |permissions, responses| permissions.allow_responses = Some(responses),
            fresh: Default::default,
        },
        "Allow publishing to the reply subject of any received request. An empty section ({}) uses the defaults.",
    ),
];

static SUBJECTS: &[Key<SubjectPermission>] = &[
    Key::optional(
        "allow",
        Kind::Texts(SUBJECT),
        at!(SubjectPermission, allow),
        "all subjects",
        "Allowed subjects; an empty list allows none.",
    )
    .restricts_access(),
    Key::value(
        "deny",
        Kind::Texts(SUBJECT),
        at!(SubjectPermission, deny),
        "Denied subjects. Takes precedence over allow.",
    ),
];

static SUBSCRIBE: &[Key<SubjectPermission>] = &[
    Key::optional(
        "allow",
        Kind::Texts(SUBJECT_AND_QUEUE),
        at!(SubjectPermission, allow),
        "all subjects",
        "Allowed subjects; an empty list allows none.",
    )
    .restricts_access(),
    Key::value(
        "deny",
        Kind::Texts(SUBJECT_AND_QUEUE),
        at!(SubjectPermission, deny),
        "Denied subjects. Takes precedence over allow.",
    ),
];

static NAMES: &[Key<SubjectPermission>] = &[
    Key::optional(
        "allow",
        Kind::Texts(NAME_OR_PREFIX),
        at!(SubjectPermission, allow),
        "all names",
        "Allowed Kafka names; an empty list allows none.",
    )
    .restricts_access(),
    Key::value(
        "deny",
        Kind::Texts(NAME_OR_PREFIX),
        at!(SubjectPermission, deny),
        "Denied Kafka names. Takes precedence over allow.",
    ),
];

static RESPONSES: &[Key<ResponsePermission>] = &[
    Key::optional(
        "max",
        Kind::Count {
            min: 1,
            max: MAX_COUNT,
        },
        Field {
            get: |responses: &ResponsePermission| positive_or_unset(responses.max_messages),
            set: |responses: &mut ResponsePermission, value| {
                responses.max_messages = number_or_minus_one(&value)
            },
        },
        "no limit",
        "Maximum responses per request.",
    ),
    Key::optional(
        "expires",
        Kind::Duration {
            min: 1,
            max: 24 * HOUR_MS,
        },
        Field {
            get: |responses: &ResponsePermission| positive_or_unset(responses.expires_ms),
            set: |responses: &mut ResponsePermission, value| {
                responses.expires_ms = number_or_minus_one(&value)
            },
        },
        "no expiry",
        "How long the permission to respond lasts.",
    ),
];

fn positive_or_unset(number: i64) -> Value {
    u64::try_from(number).map_or(Value::Unset, Value::Number)
}

fn number_or_minus_one(value: &Value) -> i64 {
    match value {
        Value::Number(number) => i64::try_from(*number).unwrap_or(i64::MAX),
        _ => -1,
    }
}
