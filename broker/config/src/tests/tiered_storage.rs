//! Tests of the `tiered_storage` section. Loading it sends no request.

use std::time::Duration;

use super::{load, load_with};
use crate::{Sources, effective_yaml};

const BUCKET: &str = "bucket: b, endpoint: 'http://127.0.0.1:1'";
const KEYS: &str = "access_key_id: id, secret_access_key: tulip";
const IDENTITY: &str = "web_identity_token_file: $DIR/key.pem, role_arn: 'arn:aws:iam::1:role/r'";

fn section(keys: &str) -> String {
    format!("tiered_storage: {{{keys}}}")
}

fn assert_refused(keys: &str, expected: &str) {
    let lines = load(&section(keys)).unwrap_err();
    assert!(
        lines.len() == 1 && lines[0].contains(&format!("tiered_storage.{expected}")),
        "{keys}: {lines:?}"
    );
    assert!(!lines[0].contains("tulip"), "{lines:?}");
}

#[test]
fn tiered_storage_is_off_without_a_bucket() {
    let options = load(&section(KEYS)).unwrap();
    assert!(options.tiered_storage.load().unwrap().is_none());
}

#[test]
fn the_settings_reach_the_stream_service_and_survive_printing() {
    let tuning = "prefix: a/b, memory: 32MiB, object_size: 64KiB, upload_interval: 1s, delete_delay: 2s, check_interval: 3s";
    let options = load(&section(&format!("{BUCKET}, {KEYS}, {tuning}"))).unwrap();
    let tier = options.tiered_storage.load().unwrap().unwrap();
    assert_eq!((tier.memory_bytes, tier.object_bytes), (32 << 20, 64 << 10));
    assert_eq!(
        [tier.upload_interval, tier.delete_delay, tier.check_interval],
        [1, 2, 3].map(Duration::from_secs)
    );
    assert_eq!(
        load(&effective_yaml(&options)).unwrap().tiered_storage,
        options.tiered_storage
    );
}

#[test]
fn credentials_can_come_from_files() {
    for credentials in [
        "access_key_id: id, secret_access_key_file: $DIR/key.pem",
        IDENTITY,
    ] {
        load(&section(&format!(
            "{BUCKET}, {credentials}, ca_file: $DIR/cert.pem"
        )))
        .unwrap();
    }
}

#[test]
fn aws_variables_count_only_where_the_file_names_them() {
    let sources = || Sources {
        environment: vec![
            ("AWS_ACCESS_KEY_ID".to_owned(), "id".to_owned()),
            ("AWS_SECRET_ACCESS_KEY".to_owned(), "tulip".to_owned()),
        ],
        ..Sources::default()
    };
    assert!(load_with(&section(BUCKET), sources()).is_err());
    let named = "access_key_id: '${AWS_ACCESS_KEY_ID}', secret_access_key: '${AWS_SECRET_ACCESS_KEY}'";
    assert!(load_with(&section(&format!("{BUCKET}, {named}")), sources()).is_ok());
}

#[test]
fn a_bucket_needs_exactly_one_complete_source_of_credentials() {
    assert_refused(BUCKET, "bucket: also requires credentials");
    for (credentials, expected) in [
        ("access_key_id: id", "access_key_id: also requires secret"),
        ("secret_access_key: tulip", "access_key_id: required"),
        ("role_arn: r", "role_arn: also requires"),
        (
            "sts_endpoint: 'https://sts.example'",
            "sts_endpoint: also requires",
        ),
        (
            "web_identity_token_file: t",
            "web_identity_token_file: also requires",
        ),
        (
            "role_arn: r, web_identity_token_file: $DIR/gone",
            "web_identity_token_file: cannot read",
        ),
        (
            "access_key_id: id, secret_access_key_file: $DIR/gone",
            "secret_access_key_file: cannot read",
        ),
    ] {
        assert_refused(&format!("{BUCKET}, {credentials}"), expected);
    }
    for (more, key) in [
        ("secret_access_key_file: $DIR/key.pem", "secret_access_key_file"),
        ("instance_metadata: true", "instance_metadata"),
        (IDENTITY, "role_arn"),
    ] {
        assert_refused(
            &format!("{BUCKET}, {KEYS}, {more}"),
            &format!("{key}: cannot be combined"),
        );
    }
}

#[test]
fn bad_values_are_refused() {
    for (key, value) in [
        ("bucket", "s3://b"),
        ("bucket", ".."),
        ("prefix", ""),
        ("prefix", "/a"),
        ("prefix", "a/"),
        ("prefix", "a/../b"),
        ("region", "eu west"),
        ("endpoint", "127.0.0.1:1"),
        ("endpoint", "http://id:tulip@127.0.0.1:1"),
        ("access_key_id", "ü"),
        ("secret_access_key", ""),
        ("memory", "31MiB"),
        ("object_size", "63KiB"),
        ("object_size", "33MiB"),
        ("check_interval", "0"),
    ] {
        assert_refused(&format!("{key}: '{value}'"), key);
    }
    assert_refused(
        &format!("bucket: b, {KEYS}, endpoint: 'http://127.0.0.999'"),
        "endpoint",
    );
    assert_refused(
        &format!("bucket: b, {KEYS}, endpoint: 'https://127.0.0.1:1', ca_file: $DIR/key.pem"),
        "ca_file",
    );
}
