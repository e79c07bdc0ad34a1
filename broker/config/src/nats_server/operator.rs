//! The directives of operator mode: the trusted operators, the account resolver and the default sentinel.

use std::path::Path;

use mainstem_core::config::{OperatorConfig, ResolverConfig};
use mainstem_text::duration;
use nats_conf::{Map, Node, Position, Value};

use super::reading::{ReadResult, Report, boolean, error_at, go_type, integer, map_or, text, texts};
use crate::nats_auth;

const UNKNOWN_RESOLVER: &str = "error parsing account resolver, should be MEM or  URL(\"url\") or a map containing dir and type state=[FULL|CACHE])";

/// The directives read so far, which may come in any order.
#[derive(Debug, Default)]
pub(super) struct Operator {
    config: OperatorConfig,
    operator_at: Option<Position>,
    resolver_at: Option<Position>,
    sentinel_at: Option<Position>,
}

impl Operator {
    /// Reads `key` if it is a directive of operator mode. Returns whether the key was recognized.
    pub fn read_key(&mut self, key: &str, node: &Node, report: &mut Report) -> ReadResult<bool> {
        match key {
            "operator" | "operators" | "roots" | "root" | "root_operators" | "root_operator" => {
                let sources = texts("operators", node, report)?;
                let jwts = sources.iter().map(|source| nats_auth::read_operator_jwt(source));
                let jwts: Result<_, _> = jwts.collect();
                self.config.jwts = jwts.map_err(|reason| error_at(node, reason))?;
                self.operator_at = Some(node.at.clone());
            }
            "resolver" | "account_resolver" | "accounts_resolver" => {
                self.config.resolver = read_resolver(node, report)?;
                self.resolver_at = Some(node.at.clone());
            }
            "resolver_preload" => self.config.preload = read_preload(node, report)?,
            "default_sentinel" => {
                self.config.default_sentinel = Some(text(node)?.to_owned()).filter(|jwt| !jwt.is_empty());
                self.sentinel_at = Some(node.at.clone());
            }
            "resolver_tls" => report.warn_unsupported(node, "TLS for the URL resolver"),
            "resolver_pinned_accounts" => report.refuse(node, "pinning the resolver's accounts"),
            "trusted" | "trusted_keys" => report.refuse(node, "trusting keys without an operator JWT"),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Builds the operator mode configuration, or returns `None` if no operator is configured.
    pub fn resolve(self, warnings: &mut Vec<String>) -> Result<Option<OperatorConfig>, String> {
        let Some(operator_at) = self.operator_at.filter(|_| !self.config.jwts.is_empty()) else {
            if let Some(at) = self
                .sentinel_at
                .filter(|_| self.config.default_sentinel.is_some())
            {
                return Err(format!("{at}: default sentinel requires operators and accounts"));
            }
            if let Some(at) = self.resolver_at {
                warnings.push(format!("{at}: a resolver has no effect without an operator"));
            }
            return Ok(None);
        };
        if self.resolver_at.is_none() {
            return Err(format!(
                "{operator_at}: operators require an account resolver to be configured"
            ));
        }
        Ok(Some(self.config))
    }
}

/// Reads the `resolver` directive. Returns `None` for the memory resolver.
fn read_resolver(node: &Node, report: &mut Report) -> ReadResult<Option<ResolverConfig>> {
    let unsupported = |kind: &str| {
        let reason =
            format!("the {kind} resolver is not supported: use MEMORY, or a resolver with type: full");
        Err(error_at(node, reason))
    };
    match &node.value {
        // Test for `URL` before `MEM`, because the URL's host name may contain `mem`.
        Value::String(text) if text.to_uppercase().contains("URL") => unsupported("URL"),
        Value::String(text) if text.to_uppercase().contains("MEM") => Ok(None),
        Value::String(_) => Err(error_at(node, UNKNOWN_RESOLVER)),
        Value::Map(keys) => {
            let kind = keys.get("type").map(text).transpose()?.unwrap_or_default();
            match kind.to_uppercase().as_str() {
                "MEM" | "MEMORY" => Ok(None),
                "FULL" => read_full_resolver(keys, node, report).map(Some),
                "CACHE" => unsupported("cache"),
                _ => Err(error_at(node, UNKNOWN_RESOLVER)),
            }
        }
        other => Err(error_at(
            node,
            format_args!("error parsing operator resolver, wrong type {}", go_type(other)),
        )),
    }
}

/// Reads a full resolver's block. As in nats-server, its keys are case-sensitive, and unknown keys are ignored.
fn read_full_resolver(keys: &Map, node: &Node, report: &mut Report) -> ReadResult<ResolverConfig> {
    let nanos = |key| match keys.get(key) {
        Some(value) => duration::parse(text(value)?).map_err(|error| error_at(node, error)),
        None => Ok(0),
    };
    let switch = |key| keys.get(key).map(boolean).transpose();
    let dir = keys.get("dir").map(text).transpose()?.unwrap_or_default();
    let limit = keys.get("limit").map(integer).transpose()?.unwrap_or(0);
    let allow_delete = switch("allow_delete")?.unwrap_or(false);
    nanos("interval")?;
    nanos("timeout")?;
    let problems = [
        (
            dir.is_empty(),
            "dir has no value and needs to point to a directory",
        ),
        (
            Path::new(dir).is_file(),
            "dir needs to point to an accessible directory",
        ),
        (nanos("ttl")? != 0, "FULL does not accept ttl"),
        (
            switch("hard_delete")?.is_some() && !allow_delete,
            "hard_delete has no effect without delete",
        ),
    ];
    if let Some((_, reason)) = problems.into_iter().find(|(is_present, _)| *is_present) {
        return Err(error_at(node, reason));
    }
    if switch("hard_delete")? == Some(true) {
        report.warn_unsupported(node, "removing the files of deleted accounts (hard_delete)");
    }
    Ok(ResolverConfig {
        dir: dir.into(),
        allow_delete,
        limit: u32::try_from(limit).ok().filter(|limit| *limit > 0),
    })
}

fn read_preload(node: &Node, report: &mut Report) -> ReadResult<Vec<String>> {
    let mut jwts = Vec::new();
    let entries = map_or(node, "preload should be a map of account_public_key:account_jwt")?;
    report.each_key(entries, |_, _, _, node| {
        let Value::String(jwt) = &node.value else {
            return Err(error_at(node, "preload map value should be a string JWT"));
        };
        nats_auth::check_account_jwt(jwt).map_err(|reason| error_at(node, reason))?;
        jwts.push(jwt.clone());
        Ok(())
    });
    Ok(jwts)
}
