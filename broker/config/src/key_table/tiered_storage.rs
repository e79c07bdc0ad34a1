//! Configuration keys of tiered storage.

use mainstem_bucket::{Secret, TieredStorageConfig};

use super::fields::{FieldValue, at};
use super::rules::{FILE, WORD};
use super::telemetry::ENDPOINT;
use super::{HOUR_MS, KIB, MIB, TIB};
use crate::kind::{Kind, Rule, Value};
use crate::schema::Key;

const YEAR_MS: u64 = 365 * 24 * HOUR_MS;

const NAME: Rule = Rule {
    allowed: "a name of letters, digits, dots, hyphens and underscores that starts with a letter or digit",
    accepts: is_name,
};

const PREFIX: Rule = Rule {
    allowed: "a path such as mainstem/production, whose parts start with a letter or digit and may also have dots, hyphens and \
              underscores",
    accepts: |text| text.len() <= 512 && text.split('/').all(is_name),
};

/// The ID becomes part of an HTTP header.
const KEY_ID: Rule = Rule {
    allowed: "ASCII characters without whitespace",
    accepts: |text| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic()),
};

/// Whether `text` needs no escaping in a URL.
fn is_name(text: &str) -> bool {
    text.len() <= 255
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

impl FieldValue for Secret {
    fn load(&self) -> Value {
        self.0.load()
    }
    fn store(&mut self, value: Value) {
        self.0.store(value);
    }
}

pub(super) static TIERED_STORAGE: &[Key<TieredStorageConfig>] = &[
    Key::optional(
        "bucket",
        Kind::Text(NAME),
        at!(TieredStorageConfig, bucket),
        "no tiered storage",
        "Name of an existing bucket. All nodes of a cluster need the same bucket and prefix.",
    ),
    Key::value(
        "prefix",
        Kind::Text(PREFIX),
        at!(TieredStorageConfig, prefix),
        "Start of every object's key. Objects under an earlier prefix become unreadable if it changes.",
    ),
    Key::value(
        "region",
        Kind::Text(NAME),
        at!(TieredStorageConfig, region),
        "Region of the bucket.",
    ),
    Key::optional(
        "endpoint",
        Kind::Text(ENDPOINT),
        at!(TieredStorageConfig, endpoint),
        "Amazon S3",
        "URL of an S3-compatible store, without the bucket's name. Requests are path-style.",
    ),
    Key::optional(
        "access_key_id",
        Kind::Text(KEY_ID),
        at!(TieredStorageConfig, access_key_id),
        "no access key",
        "ID of an access key. A bucket needs exactly one of access_key_id, role_arn and instance_metadata.",
    ),
    Key::optional(
        "secret_access_key",
        Kind::Secret,
        at!(TieredStorageConfig, secret_access_key),
        "none",
        "Secret of the access key.",
    ),
    Key::optional(
        "secret_access_key_file",
        Kind::Text(FILE),
        at!(TieredStorageConfig, secret_access_key_file),
        "no file",
        "File with the secret of the access key. Read at startup.",
    ),
    Key::optional(
        "web_identity_token_file",
        Kind::Text(FILE),
        at!(TieredStorageConfig, web_identity_token_file),
        "no web identity",
        "File with an OIDC token, which STS exchanges for the credentials of role_arn. Read at each renewal.",
    ),
    Key::optional(
        "role_arn",
        Kind::Text(WORD),
        at!(TieredStorageConfig, role_arn),
        "no web identity",
        "IAM role to assume with web_identity_token_file.",
    ),
    Key::optional(
        "sts_endpoint",
        Kind::Text(ENDPOINT),
        at!(TieredStorageConfig, sts_endpoint),
        "AWS STS in the bucket's region",
        "URL of the security token service that gets the web identity token.",
    ),
    Key::value(
        "instance_metadata",
        Kind::Switch,
        at!(TieredStorageConfig, instance_metadata),
        "Get credentials from the EC2 instance metadata service (IMDSv2).",
    ),
    Key::optional(
        "ca_file",
        Kind::Text(FILE),
        at!(TieredStorageConfig, ca_file),
        "the system CAs",
        "CA certificates for verifying the store and AWS STS, PEM.",
    ),
    Key::optional(
        "memory",
        Kind::Size {
            min: 32 * MIB,
            max: TIB,
        },
        at!(TieredStorageConfig, memory_bytes),
        "a sixteenth of limits.memory, from 32 to 256 MiB",
        "Memory of each node for the tier: half for cached blocks, a quarter for downloads and a quarter for uploads.",
    ),
    Key::value(
        "object_size",
        Kind::Size {
            min: 64 * KIB,
            max: 32 * MIB,
        },
        at!(TieredStorageConfig, object_bytes),
        "A partition uploads an object when this much data waits. Limited to an eighth of tiered_storage.memory.",
    ),
    Key::value(
        "upload_interval",
        Kind::Duration { min: 0, max: YEAR_MS },
        at!(TieredStorageConfig, upload_interval),
        "A partition uploads a smaller object, of at least 1 MiB, once its oldest waiting record has this age.",
    ),
    Key::value(
        "delete_delay",
        Kind::Duration { min: 0, max: YEAR_MS },
        at!(TieredStorageConfig, delete_delay),
        "How long an object stays in the bucket after it expired, its upload was abandoned or its topic was deleted.",
    ),
    Key::value(
        "check_interval",
        Kind::Duration {
            min: 100,
            max: YEAR_MS,
        },
        at!(TieredStorageConfig, check_interval),
        "How often a partition's leader checks that its objects exist.",
    ),
];
