//! Resolving imports and type names. An import names a dependency or a built-in file, never a file on disk.

use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;

use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::{DescriptorError, DescriptorPool, FileDescriptor, Kind, MessageDescriptor};
use prost_types::{DescriptorProto, FileDescriptorProto};

use super::{descriptor, print, repair, source};
use crate::{Dependency, Error, invalid};

/// The file name that Confluent's registry gives a schema.
pub const ROOT: &str = "default";
const BUILT_IN: &str = include_str!("built_in.txt");
const DESCRIPTOR: &str = "google/protobuf/descriptor.proto";
const MAX_IMPORT_DEPTH: usize = 100;
/// Limit on public import paths. The descriptor pool follows every path, and there can be exponentially many.
const MAX_PUBLIC_PATHS: usize = 256;
/// Limits on a file that is repaired. Each field's type is searched for at every level of the package.
const MAX_PACKAGE_LEVELS: usize = 16;
const MAX_UNKNOWN_TYPES: usize = 1024;

/// For finding the file of a built-in type that is used without an import.
static ALL_BUILT_IN: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let mut linker = Linker::new(&[]);
    let well_known = DescriptorPool::global();
    let names = well_known.files().map(|file| file.name().to_owned());
    for name in names.chain(built_in_files().map(|(name, _)| name.to_owned())) {
        let _ = linker.import(ROOT, &name, 1);
    }
    linker.pool
});

#[derive(Clone)]
pub struct Linker<'a> {
    dependencies: &'a [Dependency],
    pool: DescriptorPool,
    /// The number of public import paths from each file; `None` while it is being loaded.
    files: HashMap<String, Option<usize>>,
    /// The imports that have only a placeholder.
    unknown: HashSet<String>,
    /// Why the schema's own file had to be repaired.
    pub root_error: Option<Error>,
    /// Why some file was reduced to an outline.
    pub outline_reason: Option<Error>,
}

impl<'a> Linker<'a> {
    pub fn new(dependencies: &'a [Dependency]) -> Self {
        Self {
            dependencies,
            pool: DescriptorPool::new(),
            files: HashMap::new(),
            unknown: HashSet::new(),
            root_error: None,
            outline_reason: None,
        }
    }

    /// Parses text or a base64 descriptor.
    pub fn read(&self, text: &str) -> Result<FileDescriptorProto, Error> {
        let Ok(bytes) = BASE64_STANDARD.decode(text.trim()) else {
            return source::parse(text);
        };
        let decode = |pool: &DescriptorPool| source::parse(&print::print(&descriptor::decode(&bytes, pool)?));
        // Custom options can only be decoded once their definitions are linked.
        let first_pass = self.clone().link(ROOT, decode(&self.pool)?, 0)?;
        decode(first_pass.parent_pool())
    }

    pub fn link(
        &mut self,
        name: &str,
        mut file: FileDescriptorProto,
        depth: usize,
    ) -> Result<FileDescriptor, Error> {
        self.files.insert(name.to_owned(), None);
        let mut paths = 1;
        for (index, import) in (0..).zip(&file.dependency) {
            let through = self.import(name, import, depth + 1)?;
            paths += if file.public_dependency.contains(&index) {
                through
            } else {
                0
            };
        }
        if paths > MAX_PUBLIC_PATHS {
            return Err(Error::TooComplex);
        }
        file.name = Some(name.to_owned());
        if let Err(reason) = self.add(file.clone()) {
            let error = match file.dependency.iter().find(|name| self.unknown.contains(*name)) {
                Some(import) => invalid(format!(
                    "import {import:?} is neither a reference nor built in: {reason}"
                )),
                None => invalid(reason),
            };
            self.repair(file, depth, &error).map_err(|_| error.clone())?;
            if depth == 0 {
                self.root_error = Some(error);
            }
        }
        self.files.insert(name.to_owned(), Some(paths));
        if let Some(entry) = self
            .pool
            .all_messages()
            .find(|message| message.is_map_entry() && !is_valid_entry(message))
        {
            return Err(invalid(format!("{} is not a valid map entry", entry.name())));
        }
        self.pool
            .get_file_by_name(name)
            .ok_or_else(|| invalid("the file was not linked"))
    }

    fn add(&mut self, mut file: FileDescriptorProto) -> Result<(), DescriptorError> {
        // Like Confluent's registry, accept options that are not defined: they stay in the text only.
        let mut added = self.pool.add_file_descriptor_proto(file.clone());
        for keeps_standard in [true, false] {
            if added.is_err() {
                descriptor::visit_options(&mut file, &mut |options| {
                    options.retain(|option| match &option.name[..] {
                        [name] if !name.is_extension => {
                            keeps_standard
                                || ["allow_alias", "map_entry", "packed"].contains(&&*name.name_part)
                        }
                        _ => false,
                    });
                });
                added = self.pool.add_file_descriptor_proto(file.clone());
            }
        }
        added
    }

    /// Adds a file that does not link: with the imports that it lacks if that suffices, and otherwise as an outline.
    fn repair(&mut self, mut file: FileDescriptorProto, depth: usize, error: &Error) -> Result<(), Error> {
        if file.package().split('.').count() > MAX_PACKAGE_LEVELS {
            return Err(Error::TooComplex);
        }
        let name = file.name().to_owned();
        for dependency in self.dependencies_before(&name) {
            if !self.files.contains_key(&dependency) {
                self.import(&name, &dependency, depth + 1)?;
            }
        }
        let package = format!("unknown_{}", self.pool.files().len());
        let needs = repair::qualify_types(&mut file, [&self.pool, &ALL_BUILT_IN], &package);
        if needs.unknown.len() > MAX_UNKNOWN_TYPES {
            return Err(Error::TooComplex);
        }
        for import in needs.imports {
            self.import(&name, &import, depth + 1)?;
            if !file.dependency.contains(&import) {
                file.dependency.push(import);
            }
        }
        if needs.unknown.is_empty() && self.add(file.clone()).is_ok() {
            return Ok(());
        }
        let stub = |name| DescriptorProto {
            name: Some(name),
            ..Default::default()
        };
        let stubs = FileDescriptorProto {
            name: Some(package.clone()),
            package: Some(package.clone()),
            message_type: needs.unknown.into_iter().map(stub).collect(),
            ..Default::default()
        };
        self.add(stubs).map_err(invalid)?;
        file.dependency.push(package);
        repair::reduce_to_outline(&mut file);
        self.outline_reason = Some(error.clone());
        self.add(file).map_err(invalid)
    }

    fn dependencies_before(&self, importer: &str) -> Vec<String> {
        let names = self.dependencies.iter().map(|dependency| dependency.name.clone());
        names.take_while(|name| name != importer).collect()
    }

    /// Builds a placeholder for an unknown import, which suffices if only its options are used. It re-exports the dependencies
    /// before `importer`, because Confluent's registry also finds types in a reference whose name differs from the import's.
    fn placeholder_import(&mut self, importer: &str, name: &str) -> FileDescriptorProto {
        self.unknown.insert(name.to_owned());
        let dependency = self.dependencies_before(importer);
        FileDescriptorProto {
            public_dependency: (0..dependency.len() as i32).collect(),
            dependency,
            ..Default::default()
        }
    }

    fn import(&mut self, importer: &str, name: &str, depth: usize) -> Result<usize, Error> {
        if depth > MAX_IMPORT_DEPTH {
            return Err(Error::TooComplex);
        }
        if !self.files.contains_key(name) {
            let dependency = self
                .dependencies
                .iter()
                .rfind(|dependency| dependency.name == name && name != DESCRIPTOR);
            let file = match dependency
                .map(|dependency| &*dependency.text)
                .or_else(|| built_in(name))
            {
                Some(text) => source::parse(text)?,
                None => DescriptorPool::global()
                    .get_file_by_name(name)
                    .map(|file| file.file_descriptor_proto().clone())
                    .unwrap_or_else(|| self.placeholder_import(importer, name)),
            };
            self.link(name, file, depth)?;
        }
        self.files
            .get(name)
            .copied()
            .flatten()
            .ok_or_else(|| invalid(format!("import {name:?} is circular")))
    }
}

fn built_in(name: &str) -> Option<&'static str> {
    built_in_files()
        .find(|(path, _)| *path == name)
        .map(|(_, text)| text)
}

fn built_in_files() -> impl Iterator<Item = (&'static str, &'static str)> {
    BUILT_IN
        .split("\n--- ")
        .skip(1)
        .filter_map(|file| file.split_once('\n'))
}

/// Validates a map entry message. `option map_entry = true` can be written by hand, and prost-reflect panics on malformed
/// entries.
fn is_valid_entry(entry: &MessageDescriptor) -> bool {
    let singular = |number| {
        entry
            .get_field(number)
            .filter(|field| !field.is_list() && !field.is_map())
    };
    singular(2).is_some()
        && singular(1).is_some_and(|key| {
            !matches!(
                key.kind(),
                Kind::Double | Kind::Float | Kind::Bytes | Kind::Message(_) | Kind::Enum(_)
            )
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_built_in_files_link_together() {
        let mut linker = Linker::new(&[]);
        assert_eq!(
            built_in_files()
                .map(|(name, _)| linker.import(ROOT, name, 0).unwrap())
                .sum::<usize>(),
            20
        );
    }
}
