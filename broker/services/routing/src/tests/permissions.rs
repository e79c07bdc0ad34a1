//! Who may read a stream, and who may transform its subjects.

use std::sync::Arc;

use mainstem_core::account::Accounts;
use mainstem_core::auth::Principal;
use mainstem_core::config::Permissions;
use mainstem_streams::CAPTURES_KEY;
use mainstem_streams::config::{StreamConfig, StreamSource, SubjectTransform};

use super::fixture::stream;
use crate::permissions::{may_read, may_transform};

/// A user who may neither subscribe nor publish to `filter`.
fn denied(filter: &str) -> Principal {
    let mut permissions = Permissions::default();
    permissions.subscribe.deny.push(filter.to_owned());
    permissions.publish.deny.push(filter.to_owned());
    Principal::service("test", Accounts::default().global(), Some(&permissions))
}

fn may_read_all(deny: &str, config: &StreamConfig) -> bool {
    may_read(&denied(deny), &[], || Some(Arc::new(config.clone())))
}

#[test]
fn a_reader_must_filter_out_denied_subjects() {
    let config = Arc::new(stream("S", &["orders.>"]));
    for (filters, expected) in [
        (&[][..], false),
        (&[""], false),
        (&["orders.*"], false),
        (&["orders.new"], true),
        (&["orders.new", "orders.*.eu"], true),
        (&["orders.new", "orders.secret"], false),
    ] {
        let is_allowed = may_read(&denied("orders.secret"), filters, || Some(Arc::clone(&config)));
        assert_eq!(is_allowed, expected, "{filters:?}");
    }
    assert!(may_read_all("payments.>", &config));
}

#[test]
fn an_unknown_stream_is_assumed_to_hold_every_subject() {
    for (deny, expected) in [
        ("payments.>", false),
        ("$KV.secrets.>", false),
        ("$O.secrets.>", false),
        ("$SYS.>", true),
    ] {
        assert_eq!(may_read(&denied(deny), &[], || None), expected, "{deny}");
    }
}

#[test]
fn only_its_filter_bounds_the_subjects_of_a_source() {
    for (filter, expected) in [("", false), ("*.eu", false), ("orders.>", true)] {
        let mut config = stream("S", &["own"]);
        config.sources.push(StreamSource {
            name: "ORIGIN".into(),
            filter_subject: filter.into(),
            ..StreamSource::default()
        });
        assert_eq!(may_read_all("payments.>", &config), expected, "{filter}");
    }
}

#[test]
fn a_partition_holds_the_subjects_of_its_topic_and_of_its_routes() {
    let mut config = stream("orders=new:3", &[]);
    config.metadata.insert(CAPTURES_KEY.into(), "nothing".into());
    config
        .metadata
        .insert("mainstem.from".into(), "shop.{key}, web.>".into());
    for (deny, expected) in [
        ("orders.new", false),
        ("shop.7", false),
        ("web.a.b", false),
        ("orders.old", true),
        ("shop.7.x", true),
    ] {
        assert_eq!(may_read_all(deny, &config), expected, "{deny}");
    }
}

#[test]
fn a_stream_holds_the_results_of_its_transform() {
    let mut config = stream("S", &["in.*"]);
    assert!(may_read_all("out.secret", &config));
    config.subject_transform = Some(SubjectTransform::new("in.*", "out.{{wildcard(1)}}"));
    assert!(!may_read_all("out.secret", &config));
}

#[test]
fn a_transform_neither_reveals_nor_writes_a_denied_subject() {
    let config = stream("S", &["in.>"]);
    for (deny, source, destination, expected) in [
        ("other", "in.*", "out.$1", true),
        ("in.secret", "in.*", "out.$1", false),
        ("in.secret", "in.public", "out", true),
        ("out.secret", "in.*", "out.$1", false),
        ("out.secret", "in.public", "out.public", true),
    ] {
        let transform = SubjectTransform::new(source, destination);
        assert_eq!(
            may_transform(&denied(deny), &config, &transform),
            expected,
            "{deny}: {source} to {destination}"
        );
    }
}
