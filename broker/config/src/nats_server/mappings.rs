//! The `mappings` block, at the top level or in an account.

use mainstem_core::config::{MappingConfig, MappingDestination};
use nats_conf::{Node, Value};

use super::permissions::display_value;
use super::reading::{Located, ReadResult, Report, error_at, map, map_or, text};
use super::subject;
use crate::sharing::{FULL_WEIGHT, whole_destination};

pub(super) fn read_block(node: &Node, report: &mut Report) -> ReadResult<Located<MappingConfig>> {
    let mut mappings = Vec::new();
    report.each_key(map(node)?, |_, _, source, node| {
        if !subject::is_valid(source) {
            return Err(error_at(
                node,
                format_args!("Subject {source:?} is not a valid subject"),
            ));
        }
        let destinations = match &node.value {
            Value::String(subject) => vec![whole_destination(subject)],
            Value::Array(nodes) => nodes.iter().map(read_destination).collect::<ReadResult<_>>()?,
            _ => vec![read_destination(node)?],
        };
        let source = source.to_owned();
        mappings.push((MappingConfig { source, destinations }, node.at.clone()));
        Ok(())
    });
    Ok(mappings)
}

fn read_destination(node: &Node) -> ReadResult<MappingDestination> {
    let mut destination = MappingDestination::default();
    let mut weight = None;
    for (key, node) in map_or(node, "Expected an entry for the mapping destination")?.iter() {
        match key.to_lowercase().as_str() {
            "dest" | "destination" => text(node)?.clone_into(&mut destination.subject),
            "weight" => weight = Some(read_weight(node)?),
            "cluster" => destination.cluster = Some(text(node)?.to_owned()).filter(|name| !name.is_empty()),
            _ => {
                let reason = format!("Unknown field {key:?} for mapping destination");
                return Err(error_at(node, reason));
            }
        }
    }
    destination.weight = weight.ok_or_else(|| {
        let reason = format!("Missing weight for mapping destination {:?}", destination.subject);
        error_at(node, reason)
    })?;
    Ok(destination)
}

fn read_weight(node: &Node) -> ReadResult<u8> {
    let invalid = |weight: String| error_at(node, format!("Invalid weight {weight} for mapping destination"));
    let weight = match &node.value {
        Value::Integer(weight) => *weight,
        Value::String(text) => {
            let digits = text.strip_suffix('%').unwrap_or(text);
            digits.parse().map_err(|_| invalid(format!("{digits:?}")))?
        }
        other => {
            let reason = format!("Unknown entry type for weight of {}", display_value(other));
            return Err(error_at(node, reason));
        }
    };
    u8::try_from(weight)
        .ok()
        .filter(|weight| *weight <= FULL_WEIGHT)
        .ok_or_else(|| invalid(weight.to_string()))
}
