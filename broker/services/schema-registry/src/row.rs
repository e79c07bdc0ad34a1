//! The rows of a registry's stream: a version byte, then JSON. A row replaces the previous one with its key.

use mainstem_core::address;
use serde::{Deserialize, Serialize};

use crate::{Code, Config, Definition, Error, Guid, Mode};

const VERSION: u8 = 1;
/// The GUID of an ID that stands for no schema, and only keeps registration from assigning it or a lower one.
pub const RESERVED: Guid = 0;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Row {
    /// A schema ID and its definition. Written before the version that uses it, and invisible until then. A permanent delete
    /// erases only the definition, so the ID stays bound to its content.
    Schema {
        context: String,
        id: u32,
        guid: Guid,
        definition: Option<Definition>,
    },
    /// A subject's versions and settings. A row named after a context holds that context's settings; the row with an empty name
    /// holds the global ones.
    Subject(String, Subject),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    /// In ascending order.
    pub versions: Vec<VersionEntry>,
    pub config: Config,
    pub mode: Option<Mode>,
    /// Distinguishes the live versions from those of before the subject's last deletion, unless they began before format 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionEntry {
    pub version: u32,
    pub id: u32,
    pub deleted: bool,
    /// If the subject name ends with one of the schema's record names, the byte offset of that suffix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub record_at: Option<u16>,
}

impl Subject {
    pub fn live_versions(&self) -> impl DoubleEndedIterator<Item = &VersionEntry> {
        self.versions.iter().filter(|entry| !entry.deleted)
    }

    pub fn get(&self, version: u32) -> Option<&VersionEntry> {
        self.versions.get(
            self.versions
                .binary_search_by_key(&version, |entry| entry.version)
                .ok()?,
        )
    }
}

impl Row {
    pub fn key(&self) -> String {
        let name = match self {
            Self::Schema { context, id, .. } => format!("id-{id}{context}"),
            Self::Subject(name, _) => format!("subject-{name}"),
        };
        let mut key = b"$MAINSTEM.schemas.".to_vec();
        address::name_to_token(name.as_bytes(), &mut key);
        String::from_utf8_lossy(&key).into_owned()
    }

    pub fn encode(&self) -> Result<Vec<u8>, Error> {
        let mut out = vec![VERSION];
        serde_json::to_writer(&mut out, self).map_err(|error| Code::Store.with_message(error.to_string()))?;
        Ok(out)
    }

    /// Decodes a row. An unreadable row is an error, because skipping it could reuse its ID.
    pub fn decode(payload: &[u8]) -> Result<Self, Error> {
        let row = payload
            .strip_prefix(&[VERSION])
            .and_then(|json| serde_json::from_slice(json).ok());
        row.ok_or_else(|| Code::Store.with_message("The registry's stream has a row in an unknown format"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::Format;

    #[test]
    fn the_stored_form_is_stable() {
        for json in [
            r#"{"schema":{"context":"","id":1,"guid":7,"definition":{"format":"JSON","schema":"{}","references":[{"name":"n","subject":"s","version":1}],"metadata":"{}","rule_set":null}}}"#,
            r#"{"schema":{"context":"","id":1,"guid":7,"definition":{"format":"JSON","schema":"{}","references":[],"metadata":null,"rule_set":null,"checks_formats":true}}}"#,
            r#"{"subject":["s",{"versions":[{"version":1,"id":2,"deleted":false,"record_at":0}],"config":{"compatibility":"FULL_TRANSITIVE","policy":"LENIENT","group":"g","normalize":true},"mode":"READONLY"}]}"#,
        ] {
            let stored = [&[1], json.as_bytes()].concat();
            assert_eq!(Row::decode(&stored).unwrap().encode().unwrap(), stored);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn rows_round_trip(name: String, id: u32, guid: Guid, deleted: bool, record_at: Option<u16>) {
            let definition = (!deleted).then(|| Definition::new(Format::Avro, &name));
            let subject = Subject { versions: vec![VersionEntry { version: id, id, deleted, record_at }], ..Subject::default() };
            for row in [Row::Schema { context: name.clone(), id, guid, definition }, Row::Subject(name, subject)] {
                prop_assert_eq!(row.key().split(['.', ' ']).count(), 3);
                prop_assert_eq!(Row::decode(&row.encode().unwrap()), Ok(row));
            }
        }
    }
}
