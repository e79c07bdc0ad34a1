//! Parsing a definition with its references, through a cache. Runs on the compute threads.

use std::collections::HashSet;
use std::sync::{Arc, LazyLock};

use aws_lc_rs::digest;
use lru::LruCache;
use mainstem_core::auth::Principal;
use mainstem_core::config::allowances::SCHEMA_CACHE;
use mainstem_schema::{Dependency, MAX_DEPENDENCY_BYTES, resolve_avro};
use parking_lot::Mutex;

use crate::access::Right;
use crate::model::split_context;
use crate::state::State;
use crate::{Code, Definition, Error, Guid, Reference, Schema, Version, VersionId};

/// Maximum number of direct and indirect references of one schema.
pub const MAX_REFERENCES: usize = 500;

/// Parsed schemas, keyed by content, so that the cache serves all accounts and is never stale.
static CACHE: LazyLock<Mutex<Cache>> = LazyLock::new(|| {
    Mutex::new(Cache {
        schemas: LruCache::unbounded(),
        bytes: 0,
    })
});

struct Cache {
    schemas: LruCache<Guid, Arc<Schema>>,
    bytes: usize,
}

impl Cache {
    fn insert(&mut self, key: Guid, schema: Arc<Schema>) {
        let before = self.bytes;
        self.bytes += schema.memory_bytes();
        while self.bytes > SCHEMA_CACHE.limit()
            && let Some((_, victim)) = self.schemas.pop_lru()
        {
            self.bytes -= victim.memory_bytes();
        }
        self.bytes -= self.schemas.put(key, schema).map_or(0, |old| old.memory_bytes());
        SCHEMA_CACHE.record(before, self.bytes);
    }
}

/// The first half of a SHA-256 digest.
pub fn fingerprint<'a>(parts: impl Iterator<Item = &'a str>) -> Guid {
    let mut context = digest::Context::new(&digest::SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part.as_bytes());
    }
    context.finish().as_ref()[..16]
        .iter()
        .fold(0, |guid, byte| guid << 8 | Guid::from(*byte))
}

pub fn too_many_references() -> Error {
    Code::TooLarge.with_message(format!(
        "A schema may depend on at most {MAX_REFERENCES} others, with {MAX_DEPENDENCY_BYTES} bytes in total"
    ))
}

#[derive(Default)]
struct Dependencies {
    ordered: Vec<Dependency>,
    seen: HashSet<(String, String, u32)>,
    bytes: usize,
}

impl State {
    /// Parses a definition with its references, which are resolved in the context of `subject`. The principal must be permitted
    /// to read each one, direct or indirect.
    pub fn parse(
        &self,
        principal: &Principal,
        subject: &str,
        definition: &Definition,
    ) -> Result<Arc<Schema>, Error> {
        let mut dependencies = Dependencies::default();
        self.collect_dependencies(principal, subject, definition, &mut dependencies)?;
        let texts = dependencies
            .ordered
            .iter()
            .flat_map(|dependency| [&*dependency.name, &*dependency.text]);
        let checks = if definition.checks_formats { "formats" } else { "" };
        let key = fingerprint(texts.chain([definition.format.as_str(), checks, &definition.schema]));
        if let Some(schema) = CACHE.lock().schemas.get(&key) {
            return Ok(Arc::clone(schema));
        }
        let mut schema = Schema::parse(definition.format, &definition.schema, &dependencies.ordered)?;
        if definition.checks_formats {
            schema = schema.with_format_checks();
        }
        let schema = Arc::new(schema);
        CACHE.lock().insert(key, Arc::clone(&schema));
        Ok(schema)
    }

    /// Returns an Avro version's text with the types of its references written out.
    pub fn resolved_avro(&self, principal: &Principal, version: &Version) -> Result<String, Error> {
        let mut dependencies = Dependencies::default();
        self.collect_dependencies(
            principal,
            &version.subject,
            &version.definition,
            &mut dependencies,
        )?;
        Ok(resolve_avro(&version.definition.schema, &dependencies.ordered)?)
    }

    pub fn resolve(&self, from: &str, reference: &Reference) -> Result<Version, Error> {
        let subject = reference.subject_in(split_context(from).0);
        let found = match reference.version {
            -1 => self.version(&subject, VersionId::Latest, false),
            number => self.version(&subject, VersionId::Number(number as u32), true),
        };
        found.map_err(|_| {
            Code::InvalidSchema.with_message(format!(
                "Invalid reference: subject '{subject}' has no version {}",
                reference.version
            ))
        })
    }

    fn collect_dependencies(
        &self,
        principal: &Principal,
        subject: &str,
        definition: &Definition,
        found: &mut Dependencies,
    ) -> Result<(), Error> {
        for reference in &definition.references {
            Right::Read.check(principal, &reference.subject)?;
            let target = self.resolve(subject, reference)?;
            if target.definition.format != definition.format {
                return Err(Code::InvalidSchema.with_message(format!(
                    "Invalid reference: '{}' has another schema type",
                    target.subject
                )));
            }
            if found
                .seen
                .insert((reference.name.clone(), target.subject.clone(), target.version))
            {
                found.bytes += target.definition.bytes();
                if found.seen.len() > MAX_REFERENCES || found.bytes > MAX_DEPENDENCY_BYTES {
                    return Err(too_many_references());
                }
                self.collect_dependencies(principal, &target.subject, &target.definition, found)?;
                found.ordered.push(Dependency {
                    name: reference.name.clone(),
                    text: target.definition.schema.clone(),
                });
            }
        }
        Ok(())
    }
}
