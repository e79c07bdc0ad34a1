//! End-to-end tests of configuration loading: from files, variables and flags to options or error lines.

#![allow(clippy::unwrap_used)]

pub(crate) mod accounts;
mod auth;
mod bad_files;
mod chart;
mod issuers;
mod key_table;
mod leafnodes;
mod reference;
mod round_trip;
mod sources;
mod telemetry;
mod tiered_storage;
mod variables;

use std::fs;

use proptest::prelude::*;

use super::{LoadError, Sources, yaml};
use crate::options::Options;
use crate::samples;

proptest! {
    #[test]
    fn no_text_makes_the_reader_panic(
        text in prop_oneof![any::<String>(), "[a-z0:,&*!|>'\"#%@`~?\\[\\]{} \n\t-]{0,80}"],
    ) {
        let _ = yaml::parse("any", &text);
        let _ = yaml::parse("any", &format!("nats:\n  {text}\n  port: 1\n"));
    }
}

/// Loads `yaml` from a temporary file. `$DIR` in it expands to the file's directory, which is stripped from the returned error
/// lines.
pub(crate) fn load(yaml: &str) -> Result<Options, Vec<String>> {
    load_with(yaml, Sources::default()).map_err(|failure| failure.lines)
}

fn load_with(yaml: &str, sources: Sources) -> Result<Options, LoadError> {
    let temp_dir = tempfile::tempdir().unwrap();
    let dir = temp_dir.path().to_str().unwrap();
    samples::write(temp_dir.path());
    let file = temp_dir.path().join("m.yaml");
    fs::write(&file, yaml.replace("$DIR", dir)).unwrap();
    let result = Sources {
        file: Some(file),
        ..sources
    }
    .load();
    result.map_err(|failure| LoadError {
        lines: failure
            .lines
            .iter()
            .map(|line| line.replace(&format!("{dir}/"), ""))
            .collect(),
        ..failure
    })
}
