//! The `mainstem schema` command, which administers the schema registry.

use std::io::{IsTerminal as _, Write as _};
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Api, ListArgs, Refusal, Row, joined, note, warn};
use crate::amqp::args::AccountArgs;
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

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct Reference {
    name: String,
    subject: String,
    /// The version of the referenced schema, or -1 for the latest.
    version: i32,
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

#[derive(Serialize)]
struct NewSchema {
    subject: String,
    format: String,
    schema: String,
    references: Vec<Reference>,
}

#[derive(Deserialize)]
struct SchemaInfo {
    subject: String,
    format: String,
    version: u32,
    id: u32,
    versions: Vec<u32>,
    compatibility: String,
    /// The schema's text. List responses omit this field and `references`.
    #[serde(default)]
    schema: String,
    #[serde(default)]
    references: Vec<Reference>,
}

#[derive(Deserialize)]
struct Registered {
    subject: String,
    version: u32,
    id: u32,
}

#[derive(Deserialize)]
struct Verdict {
    compatible: bool,
    compatibility: String,
    reasons: Vec<String>,
    existing_version: Option<u32>,
}

#[derive(Deserialize)]
struct Deleted {
    versions: Vec<u32>,
}

impl Row for SchemaInfo {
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
            self.compatibility.clone(),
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
            Verb::Ls(list) => api.list::<SchemaInfo>("SCHEMA.LIST", &list, json!({})).await,
            Verb::Info { subject, version } => {
                let params = json!({"subject": subject, "version": version});
                api.show("SCHEMA.INFO", &params, print_schema).await.map(drop)
            }
            Verb::Create(source) => {
                let latest = latest(&api, &source.subject).await?;
                let new = source.read(latest.as_ref())?;
                if latest.is_some() {
                    let verdict: Verdict = api.request("SCHEMA.CHECK", &new).await?;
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
                let params = json!({"subject": subject, "compatibility": own});
                let line = format!("set the compatibility level of {subject} to {level}");
                api.change("SCHEMA.CONFIGURE", &params, &line).await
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
                let params = json!({"subject": subject, "version": version, "permanent": permanent});
                let report = |deleted: &Deleted| {
                    note(&format!(
                        "deleted {subject} version {}{manner}",
                        joined(&deleted.versions)
                    ))
                };
                api.show("SCHEMA.DELETE", &params, report).await.map(drop)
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
                let verdict = api.show("SCHEMA.CHECK", &new, print_verdict).await?;
                ensure!(
                    verdict.compatible,
                    "the schema is not {} compatible with {}",
                    verdict.compatibility,
                    new.subject
                );
                Ok(())
            }
        }
    }
}

/// The subject's latest version, or `None` if it has none.
async fn latest(api: &Api<'_>, subject: &str) -> Result<Option<SchemaInfo>> {
    match api.request("SCHEMA.INFO", &json!({"subject": subject})).await {
        Err(error) if matches!(error.downcast_ref(), Some(Refusal { code: Some(404), .. })) => Ok(None),
        other => other.map(Some),
    }
}

async fn register(api: &Api<'_>, new: &NewSchema, latest: Option<&SchemaInfo>) -> Result<()> {
    let report = |Registered { subject, version, id }: &Registered| {
        note(
            &if latest.is_some_and(|latest| latest.versions.contains(version)) {
                format!("unchanged: the schema is already {subject} version {version} with ID {id}")
            } else {
                format!("registered {subject} version {version} with ID {id}")
            },
        )
    };
    api.show("SCHEMA.REGISTER", new, report).await.map(drop)
}

impl Source {
    /// Reads a new schema from a file or standard input. Options without a flag default to the subject's `latest` version.
    fn read(&self, latest: Option<&SchemaInfo>) -> Result<NewSchema> {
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
            (None, _) => latest.map_or("avro", |latest| &latest.format),
        };
        let inherited =
            latest.filter(|latest| self.references.is_empty() && latest.format.eq_ignore_ascii_case(format));
        Ok(NewSchema {
            subject: self.subject.clone(),
            format: format.to_uppercase(),
            schema,
            references: inherited
                .map_or(&self.references, |latest| &latest.references)
                .clone(),
        })
    }
}

fn print_schema(info: &SchemaInfo) -> Result<()> {
    let references = info.references.iter();
    let references = references.map(|to| format!("{}={}@{}", to.name, to.subject, to.version));
    let names = ["Subject", "Format", "Version", "ID", "Compatibility"];
    let mut pairs = Vec::from_iter(names.into_iter().zip(info.cells()));
    pairs.extend([
        ("Versions", joined(&info.versions)),
        ("References", joined(references)),
    ]);
    print::pairs(&pairs)?;
    let schema = escape::lines(&info.schema.trim_end().replace('\t', "    "));
    Ok(writeln!(output::stdout(), "\n{schema}")?)
}

fn print_verdict(verdict: &Verdict) -> Result<()> {
    let mut out = output::stdout();
    for reason in &verdict.reasons {
        writeln!(out, "{}", escape::text(reason))?;
    }
    match verdict.existing_version {
        Some(version) => writeln!(out, "already registered as version {version}")?,
        None if verdict.compatible => writeln!(out, "compatible ({})", escape::text(&verdict.compatibility))?,
        None => {}
    }
    Ok(())
}
