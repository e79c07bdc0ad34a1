//! Renders the effective configuration as commented YAML, and the reference of all keys.

use std::fmt::Write as _;

use clap_mangen::roff::{Roff, bold, roman};

use super::kind::{Kind, Value};
use super::leaves::{LeafInfo, env_name, leaves};
use super::schema::{Content, Entry};

/// Maximum width of a comment line.
const WIDTH: usize = 100;

/// Renders YAML that loads to the same options. Absent sections are commented out.
pub fn yaml(entries: &[Entry]) -> String {
    let mut printer = Printer {
        out: String::new(),
        depth: 0,
        commented_from: None,
        with_docs: true,
    };
    for entry in entries {
        printer.out.push('\n');
        printer.entry(entry);
    }
    printer.out.trim_start().to_owned()
}

/// Renders keys as a Markdown table.
pub fn table(leaves: &[LeafInfo<'_>]) -> String {
    let mut out =
        String::from("| Key | Type | Default | Flag and variable | Description |\n|---|---|---|---|---|\n");
    for leaf in leaves {
        let unset = leaf
            .unset
            .filter(|_| leaf.default_behavior().is_none())
            .map(|unset| format!(" `{}`: {unset}.", leaf.kind.unset_word()))
            .unwrap_or_default();
        let flag = leaf.flag.map(|flag| format!("`--{flag}` ")).unwrap_or_default();
        let variable = if leaf.in_records {
            String::new()
        } else {
            format!("`{}`", env_name(&leaf.path))
        };
        // Writing into a String cannot fail.
        let _ = writeln!(
            out,
            "| `{}` | {}: {} | {} | {flag}{variable} | {}{unset} |",
            leaf.path,
            leaf.kind.type_name(),
            leaf.kind.allowed(),
            default_of(leaf),
            leaf.doc,
        );
    }
    out
}

/// Renders all keys as a man page in section 5.
pub fn man_page(entries: &[Entry]) -> String {
    let mut page = Roff::new();
    let version = concat!("mainstem ", env!("CARGO_PKG_VERSION"));
    page.control("TH", ["mainstem.yaml", "5", "", version, ""]);
    // Disable hyphenation, because readers copy key names from this page.
    page.control("nh", []);
    page.control("ad", ["l"]);
    page.control("SH", ["NAME"]);
    page.text([roman("mainstem.yaml - configuration of the broker")]);
    page.control("SH", ["DESCRIPTION"]);
    page.text([roman(
        "Flags override environment variables, which override the YAML file. Below, a dot separates a section from its \
         key, and [] marks a list.",
    )]);
    page.control("SH", ["KEYS"]);
    for leaf in leaves(entries) {
        let mut text = String::from(leaf.doc);
        // Writing into a String cannot fail.
        if let Some(unset) = leaf.unset {
            let _ = write!(text, " {}: {unset}.", leaf.kind.unset_word());
        }
        let _ = write!(
            text,
            " {}: {}.",
            capitalized(leaf.kind.type_name()),
            leaf.kind.allowed()
        );
        if leaf.default != &Value::Text(String::new()) {
            let _ = write!(text, " Default {}.", leaf.kind.print(leaf.default));
        }
        let flag = leaf.flag.map(|flag| format!("--{flag}"));
        let variable = (!leaf.in_records).then(|| env_name(&leaf.path));
        let overrides: Vec<String> = flag.into_iter().chain(variable).collect();
        if !overrides.is_empty() {
            let _ = write!(text, " Also {}.", overrides.join(", "));
        }
        page.control("TP", []);
        page.text([bold(leaf.path)]);
        page.text([roman(text.replace('`', ""))]);
    }
    page.control("SH", ["SEE ALSO"]);
    page.text([bold("mainstem-serve"), roman("(1)")]);
    page.render()
}

fn default_of(leaf: &LeafInfo<'_>) -> String {
    if let Some(behavior) = leaf.default_behavior() {
        return format!("{behavior} (`{}`)", leaf.kind.unset_word());
    }
    match leaf.default {
        Value::Text(text) if text.is_empty() => String::new(),
        default => format!("`{}`", leaf.kind.print(default)),
    }
}

struct Printer {
    out: String,
    depth: usize,
    /// Depth of the outermost absent section being printed. All lines inside it are commented out.
    commented_from: Option<usize>,
    with_docs: bool,
}

impl Printer {
    fn entry(&mut self, entry: &Entry) {
        match &entry.content {
            Content::Leaf {
                kind,
                unset,
                value,
                default,
            } => {
                self.print_doc(entry.doc);
                self.print_allowed_values(kind, *unset, default);
                self.line(&format!("{}: {}", entry.name, kind.print(value)));
            }
            Content::Section { present, entries } => {
                self.print_doc(entry.doc);
                self.commented_unless(*present, |printer| {
                    printer.line(&format!("{}:", entry.name));
                    printer.indented(1, entries);
                });
            }
            Content::Records { records, sample } if records.is_empty() => {
                self.print_doc(entry.doc);
                self.commented_unless(false, |printer| {
                    printer.line(&format!("{}:", entry.name));
                    printer.record(sample);
                });
            }
            Content::Records { records, .. } => {
                self.print_doc(entry.doc);
                self.line(&format!("{}:", entry.name));
                let with_docs = self.with_docs;
                for record in records {
                    self.record(record);
                    // Document the keys only in the first record.
                    self.with_docs = false;
                }
                self.with_docs = with_docs;
            }
        }
    }

    fn record(&mut self, entries: &[Entry]) {
        self.depth += 1;
        self.line("-");
        self.indented(1, entries);
        self.depth -= 1;
    }

    fn indented(&mut self, levels: usize, entries: &[Entry]) {
        self.depth += levels;
        for entry in entries {
            // An absent section is only worth printing together with its documentation.
            if self.with_docs || is_present(entry) {
                self.entry(entry);
            }
        }
        self.depth -= levels;
    }

    fn commented_unless(&mut self, present: bool, print: impl FnOnce(&mut Self)) {
        let outer = self.commented_from;
        if !present {
            self.commented_from = outer.or(Some(self.depth));
        }
        print(self);
        self.commented_from = outer;
    }

    fn print_doc(&mut self, text: &str) {
        if !self.with_docs {
            return;
        }
        let mut line = String::new();
        for word in text.split(' ') {
            if !line.is_empty() && line.len() + word.len() + 2 * self.depth > WIDTH {
                self.comment(&line);
                line.clear();
            }
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
        self.comment(&line);
    }

    fn print_allowed_values(&mut self, kind: &Kind, unset: Option<&str>, default: &Value) {
        let mut text = format!("{}: {}.", capitalized(kind.type_name()), kind.allowed());
        if let Some(unset) = unset {
            let _ = write!(text, " {}: {unset}.", kind.unset_word());
        }
        if default != &Value::Text(String::new()) {
            let _ = write!(text, " Default {}.", kind.print(default));
        }
        self.print_doc(&text);
    }

    fn comment(&mut self, text: &str) {
        self.line(&format!("# {text}"));
    }

    fn line(&mut self, text: &str) {
        let from = self.commented_from.unwrap_or(self.depth);
        let mark = if self.commented_from.is_some() { "# " } else { "" };
        let _ = writeln!(
            self.out,
            "{:2$}{mark}{:3$}{text}",
            "",
            "",
            2 * from,
            2 * (self.depth - from)
        );
    }
}

fn is_present(entry: &Entry) -> bool {
    match &entry.content {
        Content::Leaf { .. } => true,
        Content::Section { present, .. } => *present,
        Content::Records { records, .. } => !records.is_empty(),
    }
}

fn capitalized(text: &str) -> String {
    let mut chars = text.chars();
    chars
        .next()
        .map(|first| first.to_uppercase().chain(chars).collect())
        .unwrap_or_default()
}
