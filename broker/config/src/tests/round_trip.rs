//! Property test: the output of `--print-config` loads back to the same options.

use std::sync::Arc;

use mainstem_bridge::config::{BridgeConfig, Direction, TlsConfig, TopicConfig, Version};
use mainstem_core::config::{
    AccountConfig, Credential, Permissions, Quota, ResponsePermission, RoleConfig, SubjectPermission,
    UserConfig, VirtualHost,
};
use proptest::prelude::*;

use super::accounts::{ACCOUNT_KEY, CURVE_KEY};
use crate::kind::Kind;
use crate::leaves::leaves;
use crate::options::{AccountStreams, Options};
use crate::report::{Origin, Report};
use crate::secret;
use crate::yaml::{self, Body, Name, Node};
use crate::{default_entries, effective_yaml, key_table, schema, units};

/// Strings that are hard to quote in YAML, and at least one that each validation rule accepts.
const TEXTS: &[&str] = &[
    "a",
    "/x/y",
    "h.example.com:4222",
    "https://example.com",
    "https://example.com/#/{trace_id}",
    "UAFHG6FUD2UU4SDFVAFUL5LDFO2XM4WYM76UNXTPJYJK7EEMYRBHT2VE",
    ACCOUNT_KEY,
    CURVE_KEY,
    "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
    "orders.>",
    "orders.* workers",
    "STANDARD",
    "info,front_nats=debug",
    "two words",
    " blanks around ",
    "ünï☃",
    "null",
    "~",
    "true",
    "off",
    "0123",
    "1e3",
    "- x",
    "a: b",
    "#c",
    "a #b",
    "{x}",
    "*p",
    "&p",
    "!t",
    "'",
    "\"\\",
    "tab\there",
    "line\nbreak",
    "%d",
    "@at",
    "`",
    "$2a$11$abc",
];

/// Derives a valid value of `kind` from the arbitrary number `choice`, as a YAML node.
fn value(kind: &Kind, unset: bool, choice: u64) -> Node {
    let scalar = |text: String, plain| Node {
        origin: Origin::Default,
        body: Body::Scalar { text, plain },
    };
    let within = |min: u64, max: u64| min + choice % (max - min + 1);
    let accepted = |accepts: fn(&str) -> bool| {
        let texts: Vec<&str> = TEXTS.iter().copied().filter(|text| accepts(text)).collect();
        texts[choice as usize % texts.len()].to_owned()
    };
    if unset && choice.is_multiple_of(5) {
        return scalar("null".into(), true);
    }
    match kind {
        Kind::Switch => scalar(choice.is_multiple_of(2).to_string(), true),
        Kind::Text(rule) => scalar(accepted(rule.accepts), false),
        Kind::Secret => scalar(accepted(|text| secret::read(text) == Some(text)), false),
        Kind::Texts(rule) => {
            let items = (0..choice % 3)
                .map(|_| scalar(accepted(rule.accepts), false))
                .collect();
            // List syntax is only accepted from files.
            let origin = Origin::File {
                path: "t".into(),
                line: 1,
                column: 1,
            };
            Node {
                origin,
                body: Body::List(items),
            }
        }
        Kind::Choice(words) => scalar(words[choice as usize % words.len()].into(), true),
        Kind::Port | Kind::ProtocolPort => scalar(within(0, 65_535).to_string(), true),
        Kind::Count { min, max } => scalar(within(*min, *max).to_string(), true),
        Kind::Fraction => scalar(format!("0.{}", within(0, 999)), true),
        Kind::Percentage => scalar(format!("{}%", within(0, 100)), true),
        Kind::Seconds { max } => scalar(within(0, *max).to_string(), true),
        Kind::Size { min, max } => scalar(units::print_size(within(*min, *max)), true),
        Kind::ChoiceOrDuration { words, .. } if choice.is_multiple_of(2) => {
            scalar(words[choice as usize % words.len()].into(), true)
        }
        Kind::Duration { min, max } | Kind::ChoiceOrDuration { min, max, .. } => {
            scalar(units::print_duration(within(*min, *max)), true)
        }
    }
}

/// Returns options with a pseudo-random subset of keys set to valid values.
fn random_options(mut seed: u64) -> Options {
    let mut options = Options::default();
    let mut report = Report::default();
    for leaf in leaves(&default_entries()) {
        // One step of a linear congruential generator (Knuth's MMIX). Only its high bits are random enough to use.
        seed = seed
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        let choice = seed >> 20;
        if leaf.in_records || choice.is_multiple_of(4) {
            continue;
        }
        let leaf_node = value(leaf.kind, leaf.unset.is_some(), choice / 4);
        let node = leaf.path.rsplit('.').fold(leaf_node, |inner, name| {
            let name = Name {
                origin: Origin::Default,
                text: name.to_owned(),
            };
            Node {
                origin: Origin::Default,
                body: Body::Map(vec![(name, inner)]),
            }
        });
        schema::read_section(key_table::ROOT, &node, "", &mut options, &mut report);
    }
    assert!(report.is_clean(), "{:?}", report.lines());
    // Fill in the files that TLS requires.
    for tls in options.client_tls_mut().into_iter().flat_map(|(_, tls)| tls) {
        (tls.cert_file, tls.key_file) = ("c.pem".into(), "k.pem".into());
    }
    if let Some(callout) = &mut options.auth.callout {
        callout.issuer = ACCOUNT_KEY.to_owned();
    }
    if let Some(tls) = &mut options.cluster.tls {
        (tls.cert_file, tls.key_file, tls.ca_file) = ("c.pem".into(), "k.pem".into(), "a.pem".into());
    }
    options
}

fn parse_printed(yaml: &str) -> Options {
    let mut options = Options::default();
    let mut report = Report::default();
    let node = yaml::parse("printed", yaml).unwrap_or_else(|problem| panic!("{problem}\n{yaml}"));
    schema::read_section(key_table::ROOT, &node, "", &mut options, &mut report);
    assert!(report.is_clean(), "{:?}\n{yaml}", report.lines());
    options
}

fn any_subjects() -> impl Strategy<Value = SubjectPermission> {
    let subjects = || prop::collection::vec("[a-z*]{1,3}(\\.[a-z>])?", 0..3);
    (prop::option::of(subjects()), subjects()).prop_map(|(allow, deny)| SubjectPermission { allow, deny })
}

fn any_names() -> impl Strategy<Value = SubjectPermission> {
    let names = || prop::collection::vec("[a-z .]{1,3}\\*?", 0..3);
    (prop::option::of(names()), names()).prop_map(|(allow, deny)| SubjectPermission { allow, deny })
}

fn any_quota() -> impl Strategy<Value = Quota> {
    let rate = || prop::option::of(1..=u64::from(u32::MAX));
    (rate(), rate(), rate()).prop_map(|rates| Quota {
        messages_per_second: rates.0,
        bytes_per_second: rates.1,
        fetch_bytes_per_second: rates.2,
    })
}

prop_compose! {
    fn any_permissions()(
        publish in any_subjects(),
        subscribe in any_subjects(),
        configure in any_subjects(),
        groups in any_names(),
        transactional_ids in any_names(),
        responses in prop::option::of((prop_oneof![Just(-1), 1..1000_i64], prop_oneof![Just(-1), 1..86_400_000_i64])),
    ) -> Permissions {
        let allow_responses =
            responses.map(|(max_messages, expires_ms)| ResponsePermission { max_messages, expires_ms });
        Permissions { publish, subscribe, configure, groups, transactional_ids, allow_responses }
    }
}

prop_compose! {
    fn any_user()(
        name in "\\PC{1,8}",
        secret in any::<String>(),
        kind in 0..3,
        account in prop_oneof![Just("$G"), Just("A"), Just("$SYS")],
        permissions in prop::option::of(any_permissions()),
        hosts in prop::collection::vec(("[B-Z]", prop::option::of(any_permissions().prop_map(Arc::new))), 0..2),
        types in prop::option::of(prop::sample::subsequence(vec!["STANDARD", "WEBSOCKET"], 0..=2)),
        quota in any_quota(),
    ) -> UserConfig {
        let name: String = name.chars().map(|c| if c.is_whitespace() || c.is_control() { '_' } else { c }).collect();
        let (name, credential) = match kind {
            0 => (name, Credential::Password(format!("x{secret}"))),
            1 => (name, Credential::Certificate),
            _ => ("UAFHG6FUD2UU4SDFVAFUL5LDFO2XM4WYM76UNXTPJYJK7EEMYRBHT2VE".to_owned(), Credential::Nkey),
        };
        UserConfig {
            name,
            credential,
            quota,
            account: account.to_owned(),
            admin_role: mainstem_core::auth::Role::ALL.get(hosts.len()).copied(),
            rabbitmq_tags: mainstem_core::auth::Right::TAGS.into_iter().take(hosts.len()).map(str::to_owned).collect(),
            virtual_hosts: hosts.into_iter().map(|(account, permissions)| VirtualHost { account, permissions }).collect(),
            permissions: permissions.map(Arc::new),
            allowed_connection_types: types.map(|types| types.into_iter().map(str::to_owned).collect()),
        }
    }
}

prop_compose! {
    fn any_account()(
        name in "[A-Z]{1,5}",
        limits in prop::option::of(any::<u32>()),
        payload in prop::option::of(1..=64_u32 << 20),
        quota in any_quota(),
    ) -> AccountConfig {
        AccountConfig {
            name,
            max_connections: limits,
            max_subscriptions: limits,
            max_subscriptions_per_connection: limits,
            max_payload_bytes: payload,
            quota,
            ..AccountConfig::default()
        }
    }
}

#[test]
fn default_options_round_trip() {
    let default = Options::default();
    assert_eq!(parse_printed(&effective_yaml(&default)), default);
}

prop_compose! {
    fn any_account_streams()(
        name in "[A-Z]{1,5}",
        flags in any::<(bool, bool)>(),
        bytes in prop::option::of(0..=1_u64 << 50),
        count in prop::option::of(any::<u32>()),
    ) -> AccountStreams {
        AccountStreams {
            name,
            enabled: flags.0,
            max_memory_bytes: bytes,
            max_store_bytes: bytes,
            max_streams: count,
            max_consumers: count,
            max_ack_pending: count,
            max_memory_stream_bytes: bytes,
            max_store_stream_bytes: bytes,
            max_bytes_required: flags.1,
        }
    }
}

prop_compose! {
    fn any_topic()(
        filter in "[a-z]{1,3}/[+#]",
        choices in (0..3_usize, 0..=2_u8),
        prefixes in ("([a-z]{1,3}/)?", "([a-z]{1,3}/)?"),
        retain: bool,
    ) -> TopicConfig {
        TopicConfig {
            filter,
            direction: [Direction::In, Direction::Out, Direction::Both][choices.0],
            qos: choices.1,
            local_prefix: prefixes.0,
            remote_prefix: prefixes.1,
            retain,
        }
    }
}

prop_compose! {
    fn any_bridge()(
        names in ("[a-z]{1,5}", "[a-z]{1,5}(:[1-9][0-9]{0,3})?"),
        text in prop::option::of("[a-z]{1,5}"),
        is_old: bool,
        has_tls: bool,
        max_attempts in prop::option::of(1..100_u32),
        topics in prop::collection::vec(any_topic(), 1..3),
    ) -> BridgeConfig {
        BridgeConfig {
            name: names.0,
            address: names.1,
            version: if is_old { Version::V3_1_1 } else { Version::V5 },
            client_id: text.clone(),
            user: text.clone(),
            password: text.clone(),
            clean_start: is_old,
            state_topic: text.clone(),
            max_attempts,
            tls: has_tls.then(|| TlsConfig { server_name: text, ..TlsConfig::default() }),
            topics,
            ..BridgeConfig::default()
        }
    }
}

proptest! {
    #[test]
    fn printed_options_round_trip(
        seed: u64,
        users in prop::collection::vec(any_user(), 0..4),
        accounts in prop::collection::vec(any_account(), 0..3),
        stores in prop::collection::vec(any_account_streams(), 0..3),
        roles in prop::collection::vec(prop::option::of(any_permissions()), 0..3),
        bridges in prop::collection::vec(any_bridge(), 0..3),
    ) {
        let mut options = random_options(seed);
        for user in users {
            if !options.auth.users.iter().any(|other| other.name == user.name) {
                options.auth.users.push(user);
            }
        }
        for account in accounts {
            if !options.auth.accounts.iter().any(|other| other.name == account.name) {
                options.auth.accounts.push(account);
            }
        }
        options.auth.roles.extend(roles.into_iter().enumerate().map(|(number, permissions)| RoleConfig {
            name: format!("r{number}"),
            permissions: permissions.map(Arc::new),
            ..RoleConfig::default()
        }));
        for account in stores {
            if !options.streams.accounts.iter().any(|other| other.name == account.name) {
                options.streams.accounts.push(account);
            }
        }
        for bridge in bridges {
            if !options.bridges.iter().any(|other| other.name == bridge.name) {
                options.bridges.push(bridge);
            }
        }
        prop_assert_eq!(parse_printed(&effective_yaml(&options)), options);
    }
}
