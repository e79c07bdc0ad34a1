//! Declarative type checks for blocks. As in nats-server, an unknown key or a wrong type is an error.

use mainstem_text::duration;
use nats_conf::{Map, Node, Value};

use super::reading::{
    ReadResult, Report, array_or, boolean, duration_ns, error_at, go_type, host_port, integer, map_or,
    seconds, text, texts,
};
use super::{authorization, permissions, tls};

/// A group of keys with the same value type.
pub(super) struct Key {
    /// In lower case.
    pub names: &'static [&'static str],
    pub kind: Kind,
}

/// The expected type of a key's value.
pub(super) enum Kind {
    Text,
    /// A name without spaces. Holds the error message.
    Name(&'static str),
    Bool,
    Integer,
    /// An integer within the inclusive bounds. Also holds the error message.
    Range(i64, i64, &'static str),
    /// One of these words, ignoring case. Also holds the error message.
    Word(&'static [&'static str], &'static str),
    /// An integer, or a string such as `10G`.
    Size,
    /// A duration, or a bare number of seconds, which produces a warning.
    Duration,
    /// A duration string.
    GoDuration,
    /// A duration or `always`.
    SyncInterval,
    /// A number of seconds or a duration. Holds the block's name, for errors.
    Timeout(&'static str),
    HostPort,
    Texts,
    Urls,
    Compression,
    WritePolicy,
    Tls,
    /// An authorization block with a single user. Holds the enclosing block's name, for errors.
    OneUser(&'static str),
    Permissions,
    /// A nested block with these keys. Also holds the error message for other types.
    Map(&'static [Key], &'static str),
}

/// Checks every key of a block.
pub(super) fn check(keys: &'static [Key], map: &Map, report: &mut Report) {
    report.each_key(map, |report, key, written, node| {
        match keys.iter().find(|known| known.names.contains(&key)) {
            Some(known) => known.kind.check(written, node, report),
            None => {
                report.unknown_field(written, node);
                Ok(())
            }
        }
    });
}

impl Kind {
    fn check(&self, key: &str, node: &Node, report: &mut Report) -> ReadResult<()> {
        match self {
            Self::Text => text(node).map(drop),
            Self::Name(reason) if text(node)?.contains(' ') => Err(error_at(node, reason)),
            Self::Name(_) => Ok(()),
            Self::Bool => boolean(node).map(drop),
            Self::Integer => integer(node).map(drop),
            Self::Range(min, max, _) if (*min..=*max).contains(&integer(node)?) => Ok(()),
            Self::Word(words, _) if words.contains(&text(node)?.to_lowercase().as_str()) => Ok(()),
            Self::Range(_, _, reason) | Self::Word(_, reason) => Err(error_at(node, reason)),
            Self::Size => size(key, node).map(drop),
            Self::Duration => duration_ns(key, node, report).map(drop),
            Self::GoDuration => check_go_duration(node),
            Self::SyncInterval if matches!(&node.value, Value::String(text) if text.eq_ignore_ascii_case("always")) => {
                Ok(())
            }
            Self::SyncInterval => duration_ns(key, node, report).map(drop),
            Self::Timeout(block) => seconds(block, node).map(drop),
            Self::HostPort => host_port(node).map(drop),
            Self::Texts => texts(key, node, report).map(drop),
            Self::Urls => check_urls(node),
            Self::Compression => check_compression(key, node),
            Self::WritePolicy => write_policy(node).map(drop),
            Self::Tls => tls::read_block(node, report).map(drop),
            Self::OneUser(block) => check_single_user(block, node, report),
            Self::Permissions => permissions::permissions(node, report).map(drop),
            Self::Map(keys, expected) => {
                check(keys, map_or(node, expected)?, report);
                Ok(())
            }
        }
    }
}

/// Reads a size in bytes.
pub(super) fn size(key: &str, node: &Node) -> ReadResult<i64> {
    let key = key.to_lowercase();
    let Value::String(size) = &node.value else {
        return integer(node).map_err(|_| error_at(node, format_args!("{key} must be int64 or string")));
    };
    let Some((unit, number)) = size
        .char_indices()
        .next_back()
        .map(|(at, unit)| (unit, &size[..at]))
    else {
        return Ok(0);
    };
    let Ok(number) = number.parse::<i64>() else {
        return Err(error_at(
            node,
            format_args!("{key} strconv.ParseInt: parsing {number:?}: invalid syntax"),
        ));
    };
    let shift = match unit {
        'K' => 10,
        'M' => 20,
        'G' => 30,
        'T' => 40,
        _ => {
            return Err(error_at(
                node,
                format_args!("{key} sizes defined as strings must end in K, M, G, T"),
            ));
        }
    };
    Ok(number.saturating_mul(1 << shift))
}

fn check_go_duration(node: &Node) -> ReadResult<()> {
    duration::parse(text(node)?)
        .map(drop)
        .map_err(|error| error_at(node, error))
}

fn check_urls(node: &Node) -> ReadResult<()> {
    let nodes = array_or(
        node,
        "interface conversion: interface {} is %T, not []interface {}",
    )?;
    nodes.iter().try_for_each(|node| text(node).map(drop))
}

pub(super) fn check_compression(key: &str, node: &Node) -> ReadResult<()> {
    match &node.value {
        Value::String(_) | Value::Bool(_) => Ok(()),
        Value::Map(map) => map
            .iter()
            .try_for_each(|(key, node)| match key.to_lowercase().as_str() {
                "mode" => text(node).map(drop),
                "rtt_thresholds" | "thresholds" | "rtts" | "rtt" => {
                    let nodes = array_or(
                        node,
                        "interface conversion: interface {} is %T, not []interface {}",
                    )?;
                    nodes.iter().try_for_each(check_go_duration)
                }
                _ if node.is_variable => Ok(()),
                _ => Err(error_at(node, format_args!("unknown field {key:?}"))),
            }),
        other => {
            let found = go_type(other);
            Err(error_at(
                node,
                format_args!("field {key:?} should be a boolean or a structure, got {found}"),
            ))
        }
    }
}

/// Reads `write_timeout`, the policy for a connection that misses its write deadline.
pub(super) fn write_policy(node: &Node) -> ReadResult<&str> {
    match text(node)? {
        policy @ ("default" | "close" | "retry") => Ok(policy),
        _ => Err(error_at(
            node,
            "write_timeout must be 'default', 'close' or 'retry'",
        )),
    }
}

fn check_single_user(block: &str, node: &Node, report: &mut Report) -> ReadResult<()> {
    let auth = authorization::read_block(node, report)?;
    if auth.users.is_some() {
        return Err(error_at(
            node,
            format_args!("{block} authorization does not allow multiple users"),
        ));
    }
    if auth.callout.is_some() {
        return Err(error_at(
            node,
            format_args!("{block} authorization does not support callouts"),
        ));
    }
    if !auth.token.is_empty() {
        return Err(error_at(
            node,
            format_args!("{block} authorization does not support tokens"),
        ));
    }
    Ok(())
}
