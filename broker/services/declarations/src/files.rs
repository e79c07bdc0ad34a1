//! Reads the files of `mainstem apply`, and describes their format as a JSON Schema.

use std::collections::BTreeSet;
use std::collections::btree_map::{BTreeMap, Entry};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use mainstem_text::{Body, Node, parse_documents, text};
use serde_json::json;

use crate::field::{Field, Location};
use crate::plan::DeclaredResource;
use crate::{ResourceKind, ResourceName, Result, Section};

const MAX_FILE_BYTES: usize = 32 << 20;
const MAX_VALUES_PER_FILE: usize = 2_000_000;
const MAX_PATHS: usize = 100_000;
/// The keys of a fixture file that declare no resource.
const TRAFFIC_KEYS: [&str; 3] = ["seed", "messages", "replies"];

/// The declarations of some files, and all that is wrong with them.
#[derive(Default)]
pub struct Files {
    pub resources: Vec<DeclaredResource>,
    /// Where each of `resources` is declared.
    pub locations: Vec<Location>,
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
    /// The inputs that may have lost their declarations: empty files and directories, and links that lead nowhere.
    pub gaps: Vec<String>,
    /// The position in `resources`, by account and name.
    indexes: BTreeMap<(Option<String>, ResourceName), usize>,
    /// Canonical paths already visited, so that symlinks and overlapping directories load nothing twice.
    seen: BTreeSet<PathBuf>,
}

impl Files {
    /// Reads a file, the YAML and JSON files below a directory, or standard input for `-`.
    pub fn add_path(&mut self, path: &Path) {
        self.add_child(path);
        // Below an argument, a directory may hold only other files, such as schemas.
        if children(path).is_ok_and(|children| children.is_empty()) && !is_empty_directory(path) {
            self.gaps.push(format!(
                "{}: the directory has no YAML or JSON files",
                path.display()
            ));
        }
    }

    fn add_child(&mut self, path: &Path) {
        if let Err(error) = self.visit(path) {
            self.errors.push(format!("{}: {error}", path.display()));
        }
    }

    fn visit(&mut self, path: &Path) -> io::Result<()> {
        if path == Path::new("-") {
            return self.read(Path::new("standard input"), &mut io::stdin());
        }
        // A pipe, as from a shell's process substitution, has no canonical path.
        if !self
            .seen
            .insert(path.canonicalize().unwrap_or_else(|_| path.to_owned()))
        {
            return Ok(());
        }
        if !path.is_dir() {
            return self.read(path, &mut File::open(path)?);
        }
        for child in children(path)? {
            if self.seen.len() > MAX_PATHS {
                return Err(io::Error::other(format!(
                    "more than {MAX_PATHS} files and directories"
                )));
            }
            self.add_child(&child);
        }
        self.find_gaps(path)
    }

    /// Records what a failed checkout leaves in a directory: nothing at all, or a link to a missing directory.
    fn find_gaps(&mut self, directory: &Path) -> io::Result<()> {
        if is_empty_directory(directory) {
            self.gaps
                .push(format!("{}: the directory is empty", directory.display()));
        }
        for entry in directory.read_dir()? {
            let path = entry?.path();
            // Reading a missing YAML or JSON file has failed already.
            if !is_hidden(&path)
                && !is_yaml_or_json(&path)
                && let Err(error) = path.metadata()
            {
                self.gaps
                    .push(format!("{}: cannot follow the link: {error}", path.display()));
            }
        }
        Ok(())
    }

    fn read(&mut self, path: &Path, input: &mut dyn Read) -> io::Result<()> {
        let text = read_text(input, MAX_FILE_BYTES)?;
        let documents = parse_documents(&path.to_string_lossy(), &text, MAX_VALUES_PER_FILE);
        if documents
            .as_ref()
            .is_ok_and(|documents| documents.iter().all(has_only_headings))
        {
            self.gaps.push(format!("{}: the file is empty", path.display()));
        }
        for document in self.or_report(documents) {
            self.add_document(&Field::root(&document), path.parent().unwrap_or(path));
        }
        Ok(())
    }

    fn add_document(&mut self, root: &Field<'_>, directory: &Path) {
        let sections = Section::all();
        let keys = sections.iter().map(|section| section.key);
        self.or_report(root.check_keys(&Vec::from_iter(keys.chain(["account"]).chain(TRAFFIC_KEYS))));
        for field in TRAFFIC_KEYS.iter().filter_map(|key| root.get(key)) {
            self.warnings.push(
                field
                    .error("ignored, because only fixtures generate traffic")
                    .to_string(),
            );
        }
        let account = self.or_report(root.optional("account", Field::text));
        for section in sections {
            let account = if section.kind == ResourceKind::Account {
                None
            } else {
                account
            };
            for field in self.or_report(root.or_default(section.key, Field::items)) {
                let added = self.add_entry(section, account.map(str::to_owned), &field, directory);
                self.or_report(added);
            }
        }
    }

    fn add_entry(
        &mut self,
        section: &Section,
        account: Option<String>,
        field: &Field<'_>,
        directory: &Path,
    ) -> Result<()> {
        let entry = (section.read)(field, directory)?;
        self.warnings
            .extend(entry.warnings.iter().map(|text| field.error(text).to_string()));
        match self
            .indexes
            .entry((account.clone(), section.kind.named(entry.name)))
        {
            Entry::Vacant(index) => {
                index.insert(self.resources.len());
                self.locations.push(field.at.clone());
                let settings = section.without_defaults(entry.settings);
                self.resources.push(DeclaredResource {
                    account,
                    kind: section.kind,
                    settings,
                });
            }
            Entry::Occupied(index) => {
                let first = &mut self.resources[*index.get()].settings;
                let origin = &self.locations[*index.get()].origin;
                *first = (section.merge)(first, &entry.settings)
                    .ok_or_else(|| field.error(format!("already declared at {origin}")))?;
            }
        }
        Ok(())
    }

    /// Records an error and continues with an empty value, so that one run reports all errors.
    fn or_report<T: Default>(&mut self, result: Result<T>) -> T {
        result.unwrap_or_else(|problem| {
            self.errors.push(problem.to_string());
            T::default()
        })
    }
}

/// Lists a directory's subdirectories and its YAML and JSON files, sorted by name.
pub fn children(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut children = Vec::new();
    for entry in directory.read_dir()? {
        let path = entry?.path();
        if !is_hidden(&path) && (is_yaml_or_json(&path) || path.is_dir()) {
            children.push(path);
        }
    }
    children.sort();
    Ok(children)
}

/// Whether a document has keys, but at most an account and sections without a value. A template whose loops ran over nothing
/// leaves that. `{}` and `queues: []` declare nothing on purpose.
fn has_only_headings(document: &Node) -> bool {
    let Body::Map(pairs) = &document.body else {
        return false;
    };
    !pairs.is_empty()
        && pairs
            .iter()
            .all(|(key, value)| key.text == "account" || value.is_null())
}

/// Hidden names are editors' temporary files, and the versioned directories of a Kubernetes volume.
fn is_hidden(path: &Path) -> bool {
    path.file_name()
        .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
}

fn is_empty_directory(path: &Path) -> bool {
    path.read_dir().is_ok_and(|mut entries| entries.next().is_none())
}

pub fn is_yaml_or_json(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default();
    ["yaml", "yml", "json"]
        .iter()
        .any(|known| extension.eq_ignore_ascii_case(known))
}

/// Reads text with any byte order mark and line ending.
pub fn read_text(input: &mut dyn Read, max_bytes: usize) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.take(max_bytes as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > max_bytes {
        return Err(io::Error::other(format!("too large; allowed: {max_bytes} bytes")));
    }
    text::decode_lines(&bytes)
}

/// The JSON Schema of one document, for editors.
pub fn json_schema() -> String {
    let mut definitions = json!({});
    let mut properties =
        json!({"account": {"type": "string", "description": "The account of this document's resources."}});
    for section in Section::all() {
        let mut entry = (section.schema)(&mut definitions);
        entry["required"] = json!(section.required);
        properties[section.key] = json!({"type": "array", "items": entry});
    }
    for key in TRAFFIC_KEYS {
        properties[key] = json!({"description": "Only fixtures use this key."});
    }
    let schema = json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "Mainstem resources",
        "type": "object",
        "properties": properties,
        "patternProperties": {"^x-": {"description": "Ignored, except for its anchors."}},
        "additionalProperties": false,
        "$defs": definitions,
    });
    format!("{schema:#}\n").replace("#/components/schemas/", "#/$defs/")
}
