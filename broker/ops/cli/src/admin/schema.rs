//! The `mainstem schema` command, which administers the schema registry.

use std::io::{IsTerminal as _, Write as _};
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Args, Subcommand};
use mainstem_admin_api::messages::{
    DeletedSchemas, NewSchema, Reference, RegisteredSchema, SchemaCheck, SchemaCompatibility, SchemaQuery,
    SchemaSubject, SchemaVersion,
};
use mainstem_admin_api::verbs::admin::{CheckSchema, DeleteSchema, ListSchemas};

use super::{Api, ListArgs, Refusal, Row, joined, note, warn};
use crate::amqp::args::AccountArgs;
use crate::response::{name_of, named};
use crate::{Server, confirm, escape, output, print, text};

const INHERIT: &str = "inherit";
const LEVELS: [&str; 8] = [
    "none",
    "backward",
    "backward_transitive",
    "forward",
    "forward_transitive",
    "full",
    "full_transitive",
    INHERIT,
];

#[derive(Debug, Args)]
pub struct Schema {
    #[command(flatten)]
    pub target: AccountArgs,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List subjects with their latest version
    Ls(ListArgs),
    /// Show a version of a subject, with its schema
    Info {
        subject: String,
        /// This version instead of the latest
        #[arg(long, value_name = "number")]
        version: Option<u32>,
    },
    /// Register the first version of a subject
    Create(Source),
    /// Register a new version of a subject, or set its compatibility level
    Update {
        #[command(flatten)]
        source: Source,
        /// Set this level instead of registering a version
        #[arg(long, value_name = "level", value_parser = LEVELS, ignore_case = true, conflicts_with_all = ["file", "format", "references"])]
        compatibility: Option<String>,
    },
    /// Delete a subject or one version. Records stay readable, unless the delete is permanent
    Rm {
        subject: String,
        /// Only this version
        #[arg(long, value_name = "number")]
        version: Option<u32>,
        /// Also erase the schemas, so that records with their IDs cannot be decoded
        #[arg(long)]
        permanent: bool,
        /// Do not ask for confirmation
        #[arg(long, short)]
        force: bool,
    },
    /// Test whether a schema is compatible with its subject. The exit code is 1 if it is not
    Check(Source),
}

#[derive(Debug, Args)]
struct Source {
    /// Such as orders-value, for the values of the topic orders
    subject: String,
    /// The schema [default: standard input]
    file: Option<PathBuf>,
    /// The schema's language [default: that of a .avsc or .proto file, else the subject's, else avro]
    #[arg(long, value_name = "name", value_parser = ["avro", "json", "protobuf"], ignore_case = true)]
    format: Option<String>,
    /// A schema that this one imports; may be repeated [default: those of the latest version]
    #[arg(long = "reference", value_name = "name=subject[@version]", value_parser = reference)]
    references: Vec<Reference>,
}

fn reference(text: &str) -> Result<Reference> {
    let (name, target) = text.split_once('=').context("expected name=subject[@version]")?;
    let (subject, version) = target
        .rsplit_once('@')
        .and_then(|(subject, version)| Some((subject, version.parse().ok()?)))
        .unwrap_or((target, -1));
    Ok(Reference {
        name: name.to_owned(),
        subject: subject.to_owned(),
        version,
    })
}

impl Row for SchemaSubject {
    const TITLES: &[&str] = &["SUBJECT", "FORMAT", "VERSION", "ID", "COMPATIBILITY"];

    fn key(&self) -> &str {
        &self.subject
    }

    fn cells(&self) -> Vec<String> {
        vec![
            self.subject.clone(),
            self.format.clone(),
            self.version.to_string(),
            self.id.to_string(),
            name_of(&self.compatibility),
        ]
    }
}

impl Server {
    pub(crate) async fn schema(&self, command: Schema) -> Result<()> {
        let api = Api {
            server: self,
            account: command.target.account,
        };
        match command.verb {
            Verb::Ls(list) => {
                api.list(&list, "", async |query| api.request(&ListSchemas(query)).await)
                    .await
            }
            Verb::Info { subject, version } => api
                .show(&SchemaQuery { subject, version }, print_schema)
                .await
                .map(drop),
            Verb::Create(source) => {
                let latest = latest(&api, &source.subject).await?;
                let new = source.read(latest.as_ref())?;
                if latest.is_some() {
                    let verdict = api.request(&CheckSchema(new.clone())).await?;
                    ensure!(
                        verdict.existing_version.is_some(),
                        "subject {:?} already exists with another schema: `mainstem schema update` adds a version",
                        new.subject
                    );
                }
                register(&api, &new, latest.as_ref()).await
            }
            Verb::Update {
                source,
                compatibility,
            } => {
                let subject = &source.subject;
                let latest = latest(&api, subject).await?.with_context(|| {
                    format!("subject {subject:?} not found: `mainstem schema create` registers it")
                })?;
                let Some(level) = compatibility else {
                    return register(&api, &source.read(Some(&latest))?, Some(&latest)).await;
                };
                let own = (!level.eq_ignore_ascii_case(INHERIT)).then(|| level.to_uppercase());
                let verb = SchemaCompatibility {
                    subject: subject.clone(),
                    compatibility: own.as_deref().map(named).transpose()?,
                };
                let line = format!("set the compatibility level of {subject} to {level}");
                api.change(&verb, &line).await
            }
            Verb::Rm {
                subject,
                version,
                permanent,
                force,
            } => {
                let what =
                    version.map_or_else(|| "all versions".to_owned(), |number| format!("version {number}"));
                let manner = if permanent { " permanently" } else { "" };
                confirm(force, &format!("Delete {what} of {subject}{manner}"))?;
                let verb = DeleteSchema {
                    subject: subject.clone(),
                    version,
                    permanent,
                };
                let report = |deleted: &DeletedSchemas| {
                    note(&format!(
                        "deleted {subject} version {}{manner}",
                        joined(&deleted.versions)
                    ))
                };
                api.show(&verb, report).await.map(drop)
            }
            Verb::Check(source) => {
                let latest = latest(&api, &source.subject).await?;
                let new = source.read(latest.as_ref())?;
                if latest.is_none() {
                    warn(&format!(
                        "subject {:?} has no versions, so any valid schema is compatible",
                        new.subject
                    ));
                }
                let verdict = api.show(&CheckSchema(new.clone()), print_verdict).await?;
                ensure!(
                    verdict.compatible,
                    "the schema is not {} compatible with {}",
                    name_of(&verdict.compatibility),
                    new.subject
                );
                Ok(())
            }
        }
    }
}

/// The subject's latest version, or `None` if it has none.
async fn latest(api: &Api<'_>, subject: &str) -> Result<Option<SchemaVersion>> {
    match api
        .request(&SchemaQuery {
            subject: subject.to_owned(),
            version: None,
        })
        .await
    {
        Err(error) if matches!(error.downcast_ref(), Some(Refusal { code: Some(404), .. })) => Ok(None),
        other => other.map(Some),
    }
}

async fn register(api: &Api<'_>, new: &NewSchema, latest: Option<&SchemaVersion>) -> Result<()> {
    let report = |RegisteredSchema { subject, version, id }: &RegisteredSchema| {
        note(
            &if latest.is_some_and(|latest| latest.subject.versions.contains(version)) {
                format!("unchanged: the schema is already {subject} version {version} with ID {id}")
            } else {
                format!("registered {subject} version {version} with ID {id}")
            },
        )
    };
    api.show(new, report).await.map(drop)
}

impl Source {
    /// Reads a new schema from a file or standard input. Options without a flag default to the subject's `latest` version.
    fn read(&self, latest: Option<&SchemaVersion>) -> Result<NewSchema> {
        let file = self.file.as_ref().filter(|file| file.as_os_str() != "-");
        let schema = match file {
            Some(file) => text::read(file).with_context(|| format!("cannot read {}", file.display()))?,
            None if self.file.is_none() && std::io::stdin().is_terminal() => {
                bail!("pass the schema as a file, or on standard input")
            }
            None => std::io::read_to_string(std::io::stdin()).context("cannot read standard input")?,
        };
        ensure!(!schema.trim().is_empty(), "the schema is empty");
        let extension = file.and_then(|file| file.extension()?.to_str());
        let format = match (&self.format, extension) {
            (Some(format), _) => format,
            (None, Some("avsc")) => "avro",
            (None, Some("proto")) => "protobuf",
            (None, _) => latest.map_or("avro", |latest| &latest.subject.format),
        };
        let inherited = latest.filter(|latest| {
            self.references.is_empty() && latest.subject.format.eq_ignore_ascii_case(format)
        });
        Ok(NewSchema {
            subject: self.subject.clone(),
            format: named(&format.to_uppercase())?,
            schema,
            references: inherited
                .map_or(&self.references, |latest| &latest.references)
                .clone(),
        })
    }
}

fn print_schema(info: &SchemaVersion) -> Result<()> {
    let references = info.references.iter();
    let references = references.map(|to| format!("{}={}@{}", to.name, to.subject, to.version));
    let names = ["Subject", "Format", "Version", "ID", "Compatibility"];
    let mut pairs = Vec::from_iter(names.into_iter().zip(info.subject.cells()));
    pairs.extend([
        ("Versions", joined(&info.subject.versions)),
        ("References", joined(references)),
    ]);
    print::pairs(&pairs)?;
    let schema = escape::lines(&info.schema.trim_end().replace('\t', "    "));
    Ok(writeln!(output::stdout(), "\n{schema}")?)
}

fn print_verdict(verdict: &SchemaCheck) -> Result<()> {
    let mut out = output::stdout();
    for reason in &verdict.reasons {
        writeln!(out, "{}", escape::text(reason))?;
    }
    match verdict.existing_version {
        Some(version) => writeln!(out, "already registered as version {version}")?,
        None if verdict.compatible => writeln!(out, "compatible ({})", name_of(&verdict.compatibility))?,
        None => {}
    }
    Ok(())
}
