//! Resolving imports and type names. An import names a dependency or a built-in file, never a file on disk.

use std::collections::HashMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::{DescriptorPool, FileDescriptor, Kind, MessageDescriptor};
use prost_types::FileDescriptorProto;

use super::{descriptor, print, source};
use crate::{Dependency, Error, invalid};

/// The file name that Confluent's registry gives a schema.
pub const ROOT: &str = "default";
const BUILT_IN: &str = include_str!("built_in.txt");
const DESCRIPTOR: &str = "google/protobuf/descriptor.proto";
const MAX_IMPORT_DEPTH: usize = 100;
/// Limit on public import paths. The descriptor pool follows every path, and there can be exponentially many.
const MAX_PUBLIC_PATHS: usize = 256;

#[derive(Clone)]
pub struct Linker<'a> {
    dependencies: &'a [Dependency],
    pool: DescriptorPool,
    /// The number of public import paths from each file; `None` while it is being loaded.
    files: HashMap<String, Option<usize>>,
}

impl<'a> Linker<'a> {
    pub fn new(dependencies: &'a [Dependency]) -> Self {
        Self {
            dependencies,
            pool: DescriptorPool::new(),
            files: HashMap::new(),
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
        added.map_err(invalid)?;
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

    /// Builds a placeholder for an unknown import, which re-exports the dependencies before `importer`. Confluent's registry
    /// also finds types in a reference whose name differs from the import's.
    fn placeholder_import(&self, importer: &str) -> Option<FileDescriptorProto> {
        let names = self.dependencies.iter().map(|dependency| dependency.name.clone());
        let dependency: Vec<_> = names.take_while(|name| name != importer).collect();
        let public_dependency = (0..dependency.len() as i32).collect();
        (!dependency.is_empty()).then(|| FileDescriptorProto {
            dependency,
            public_dependency,
            ..Default::default()
        })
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
                    .or_else(|| self.placeholder_import(importer))
                    .ok_or_else(|| invalid(format!("import {name:?} is neither a reference nor built in")))?,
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
