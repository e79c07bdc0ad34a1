//! Expands the `{{...}}` functions in the permissions of a scoped signing key.

use crate::user::is_valid_rule;
use crate::{MAX_JWT_BYTES, quoted, subject};

/// Maximum rules that one list expands to, as in nats-server.
const MAX_RULES: usize = 4_096;

/// The user and account values that the functions of a permission template expand to.
#[derive(Clone, Copy, Debug, Default)]
pub struct TemplateValues<'a> {
    pub name: &'a str,
    pub subject: &'a str,
    pub tags: &'a [String],
    pub account_name: &'a str,
    pub account_subject: &'a str,
    pub account_tags: &'a [String],
}

impl<'a> TemplateValues<'a> {
    /// Expands an allow list. A rule with a missing tag or an invalid result is left out, so an empty result allows nothing.
    ///
    /// # Errors
    /// A function is unknown, or the result is too large.
    pub fn expand_allow(&self, rules: &[String]) -> Result<Vec<String>, String> {
        self.expand(rules, false)
    }

    /// Expands a deny list.
    ///
    /// # Errors
    /// A function is unknown, the result is too large, or a rule has a missing tag or an invalid result.
    pub fn expand_deny(&self, rules: &[String]) -> Result<Vec<String>, String> {
        self.expand(rules, true)
    }

    fn expand(&self, rules: &[String], needs_all: bool) -> Result<Vec<String>, String> {
        let mut all = Vec::new();
        let mut budget_bytes = MAX_JWT_BYTES;
        for rule in rules {
            let mut results = self.expand_rule(rule, &mut budget_bytes)?;
            let count = results.len();
            // A value with a space must not turn part of a subject into a queue group.
            let spaces = |text: &str| text.matches(' ').count();
            let own_spaces: usize = parts(rule).map(|(literal, _)| spaces(literal)).sum();
            results.retain(|result| is_valid_rule(result) && spaces(result) == own_spaces);
            if needs_all && (count == 0 || results.len() < count) {
                return Err(format!("template {} generated an invalid subject", quoted(rule)));
            }
            all.append(&mut results);
            if all.len() > MAX_RULES.max(rules.len()) {
                return Err(too_large());
            }
        }
        Ok(all)
    }

    /// Expands a rule once for each combination of its functions' values. All generated text counts against `budget_bytes`.
    fn expand_rule(&self, rule: &str, budget_bytes: &mut usize) -> Result<Vec<String>, String> {
        let mut results = vec![String::new()];
        for (literal, function) in parts(rule) {
            let values = function.map_or(Ok(vec![""]), |function| self.values(function))?;
            if results.len().saturating_mul(values.len()) > MAX_RULES {
                return Err(too_large());
            }
            let mut longer = Vec::new();
            for (start, value) in results
                .iter()
                .flat_map(|start| values.iter().map(move |value| (start, *value)))
            {
                let result = [start.as_str(), literal, value].concat();
                *budget_bytes = budget_bytes
                    .checked_sub(result.len().max(1))
                    .ok_or_else(too_large)?;
                longer.push(result);
            }
            results = longer;
        }
        Ok(results)
    }

    fn values(&self, function: &str) -> Result<Vec<&'a str>, String> {
        let tagged = |tags: &'a [String], key: &str| {
            let values = tags
                .iter()
                .filter_map(|tag| tag.strip_prefix(key)?.strip_prefix(':'));
            Ok(values.collect())
        };
        // A name with wildcards expands to nothing: users often choose their own name, and `*` would match all other users.
        let literal = |name: &'a str| Ok(Vec::from_iter((!subject::has_wildcards(name)).then_some(name)));
        let call = function.trim().to_lowercase();
        match call.strip_suffix(')').and_then(|call| call.split_once('(')) {
            Some(("name", "")) => literal(self.name),
            Some(("subject", "")) => Ok(vec![self.subject]),
            Some(("account-name", "")) => literal(self.account_name),
            Some(("account-subject", "")) => Ok(vec![self.account_subject]),
            Some(("tag", key)) => tagged(self.tags, key),
            Some(("account-tag", key)) => tagged(self.account_tags, key),
            _ => Err(format!("template operation {} is not defined", quoted(function))),
        }
    }
}

/// Splits a rule into literal texts, each with the function that follows it.
fn parts(rule: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    let mut rest = Some(rule);
    std::iter::from_fn(move || {
        let text = rest.take()?;
        let split = text
            .split_once("{{")
            .and_then(|(literal, after)| Some((literal, after.split_once("}}")?)));
        let Some((literal, (function, after))) = split else {
            return Some((text, None));
        };
        rest = Some(after).filter(|after| !after.is_empty());
        Some((literal, Some(function)))
    })
}

fn too_large() -> String {
    format!("template expansion exceeds {MAX_RULES} subjects or {MAX_JWT_BYTES} bytes")
}
