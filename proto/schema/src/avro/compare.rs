//! The schema resolution rules of the Avro specification.

use std::collections::{HashMap, HashSet};
use std::mem::discriminant;

use super::{Field, Fit, Name, Schema, Type, TypeId, split_name};
use crate::budget::{Budget, Memo, Outcome, STEP_COST, WithPath, ensure, mismatch};

struct Comparison<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    budget: &'a Budget,
    memo: Memo<(TypeId, TypeId)>,
}

pub fn compare(reader: &Schema, writer: &Schema, budget: &Budget) -> Outcome {
    Comparison {
        reader,
        writer,
        budget,
        memo: Memo::default(),
    }
    .can_read(reader.root, writer.root)
}

impl Comparison<'_> {
    fn can_read(&self, reader: TypeId, writer: TypeId) -> Outcome {
        self.memo.compare((reader, writer), self.budget, || {
            self.compare_types(reader, writer)
        })
    }

    fn compare_types(&self, reader: TypeId, writer: TypeId) -> Outcome {
        match (&self.reader.types[reader], &self.writer.types[writer]) {
            (_, Type::Union(branches)) => branches
                .iter()
                .try_for_each(|branch| self.can_read(reader, *branch)),
            (Type::Union(branches), written) => {
                let named = self.branch_named(branches, written.name())?;
                let candidates = branches
                    .iter()
                    .filter(|branch| named.is_none_or(|named| named == **branch));
                self.budget.first_success(
                    candidates.map(|branch| self.can_read(*branch, writer)),
                    &format!(
                        "MISSING_UNION_BRANCH: the reader's union cannot read {}",
                        written.name()
                    ),
                )
            }
            (Type::Array(reader), Type::Array(writer)) => self.can_read(*reader, *writer).at("items"),
            (Type::Map(reader), Type::Map(writer)) => self.can_read(*reader, *writer).at("values"),
            (Type::Fixed(name, size), Type::Fixed(written_name, written)) => {
                self.compare_names(name, written_name)?;
                ensure(
                    size == written,
                    format_args!("FIXED_SIZE_MISMATCH: the reader expects {size} bytes, not {written}"),
                )
            }
            (
                Type::Enum {
                    name,
                    symbols,
                    has_default,
                },
                Type::Enum {
                    name: written_name,
                    symbols: written,
                    ..
                },
            ) => {
                self.compare_names(name, written_name)?;
                self.budget.spend(STEP_COST * (symbols.len() + written.len()))?;
                let known: HashSet<_> = symbols.iter().collect();
                written.iter().try_for_each(|symbol| {
                    ensure(
                        *has_default || known.contains(symbol),
                        format_args!("MISSING_ENUM_SYMBOLS: the reader lacks {symbol}"),
                    )
                })
            }
            (Type::Record(name, fields), Type::Record(written_name, written)) => {
                self.compare_names(name, written_name)?;
                self.compare_fields(fields, written)
            }
            (Type::Long, Type::Int)
            | (Type::Float, Type::Int | Type::Long)
            | (Type::Double, Type::Int | Type::Long | Type::Float)
            | (Type::Bytes, Type::String)
            | (Type::String, Type::Bytes) => Ok(()),
            (reader, writer) => ensure(
                discriminant(reader) == discriminant(writer),
                format_args!(
                    "TYPE_MISMATCH: {} cannot be read as {}",
                    writer.name(),
                    reader.name()
                ),
            ),
        }
    }

    /// The branch with this full name as an alias or as its name. A reader takes it even if another branch would fit better.
    fn branch_named(&self, branches: &[TypeId], written: &str) -> Outcome<Option<TypeId>> {
        let mut named = None;
        for branch in branches {
            self.budget.spend(STEP_COST)?;
            if let Type::Fixed(name, _) | Type::Enum { name, .. } | Type::Record(name, _) =
                &self.reader.types[*branch]
            {
                self.charge_for_aliases(&name.aliases)?;
                if has_alias(name, written) {
                    return Ok(Some(*branch));
                }
                named = named.or((name.full == written).then_some(*branch));
            }
        }
        Ok(named)
    }

    fn compare_names(&self, reader: &Name, writer: &Name) -> Outcome {
        self.charge_for_aliases(&reader.aliases)?;
        ensure(
            split_name(&reader.full, "").1 == split_name(&writer.full, "").1
                || has_alias(reader, &writer.full),
            format_args!(
                "NAME_MISMATCH: the reader expects {}, not {}",
                reader.full, writer.full
            ),
        )
    }

    fn compare_fields(&self, reader: &[Field], writer: &[Field]) -> Outcome {
        self.budget.spend(STEP_COST * (reader.len() + writer.len()))?;
        // An alias renames the writer's field, so the reader's field with the old name no longer gets it.
        let mut renames = HashMap::new();
        for field in reader {
            self.charge_for_aliases(&field.aliases)?;
            renames.extend(field.aliases.iter().map(|alias| (alias, &field.name)));
        }
        let mut written = HashMap::new();
        for field in writer {
            let name = renames.get(&field.name).copied().unwrap_or(&field.name);
            ensure(
                written.insert(name, field.type_id).is_none(),
                "AMBIGUOUS_ALIAS: several fields of the writer match one of the reader",
            )
            .at(name)?;
        }
        reader.iter().try_for_each(|field| {
            let outcome = match written.get(&field.name) {
                Some(written) => self.can_read(field.type_id, *written),
                None if field.default.is_none() => Err(mismatch(
                    "READER_FIELD_MISSING_DEFAULT_VALUE: the writer lacks a field that has no default",
                )),
                None => ensure(
                    self.reader.default_fit(field, self.budget)? == Fit::Yes,
                    "READER_FIELD_MISSING_DEFAULT_VALUE: the writer lacks a field whose default does not fit its type",
                ),
            };
            outcome.at(&field.name)
        })
    }

    fn charge_for_aliases(&self, aliases: &[String]) -> Outcome {
        self.budget
            .spend(aliases.iter().map(|alias| STEP_COST + alias.len()).sum())
    }
}

fn has_alias(name: &Name, full: &str) -> bool {
    let namespace = split_name(&name.full, "").0;
    let wanted = split_name(full, "");
    name.aliases
        .iter()
        .any(|alias| split_name(alias, namespace) == wanted)
}
