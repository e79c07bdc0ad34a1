//! The rows of `mainstem stream info` for a stream's mirror, sources and republishing.

use crate::jetstream::{SourceInfo, StreamInfo};
use crate::print;

const MILLISECOND: i64 = 1_000_000;

pub fn rows(info: &StreamInfo) -> Vec<(&'static str, String)> {
    let mirror = info.mirror.iter().map(|mirror| ("Mirror", describe(mirror)));
    let sources = info.sources.iter().map(|source| ("Source", describe(source)));
    let republish = info.config.other.get("republish").and_then(|rule| {
        let from = rule["src"].as_str().filter(|from| !from.is_empty());
        Some((
            "Republish",
            format!("{} to {}", from.unwrap_or(">"), rule["dest"].as_str()?),
        ))
    });
    mirror.chain(sources).chain(republish).collect()
}

fn describe(status: &SourceInfo) -> String {
    let source = &status.source;
    let api = source
        .external
        .as_ref()
        .and_then(|external| external["api"].as_str());
    let mut parts = vec![match api {
        Some(api) => format!("{} at {api}", source.name),
        None => source.name.clone(),
    }];
    let transformed = source.subject_transforms.iter().map(|transform| &transform.src);
    let filters = transformed
        .chain([&source.filter_subject])
        .filter(|filter| !filter.is_empty());
    parts.extend(filters.map(|filter| format!("filter {filter}")));
    parts.push(format!("lag {}", status.lag));
    parts.push(match status.active {
        Some(ns @ 0..) => format!("active {} ago", print::duration(&(ns - ns % MILLISECOND).into())),
        _ => "never active".to_owned(),
    });
    let error = status
        .error
        .as_ref()
        .and_then(|error| error["description"].as_str());
    parts.extend(error.map(|error| format!("error: {error}")));
    parts.join(", ")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_origin_has_a_row() {
        let info = json!({
            "config": {"republish": {"dest": "out.>"}},
            "mirror": {"name": "M", "lag": 0, "active": -1, "filter_subject": "a"},
            "sources": [{
                "name": "S", "external": {"api": "$JS.edge.API"}, "lag": 7, "active": 1_500_000_123,
                "error": {"description": "down"},
            }],
        });
        let expected = [
            ("Mirror", "M, filter a, lag 0, never active"),
            ("Source", "S at $JS.edge.API, lag 7, active 1.5s ago, error: down"),
            ("Republish", "> to out.>"),
        ];
        let found = rows(&serde_json::from_value(info).unwrap());
        assert_eq!(found, expected.map(|(name, text)| (name, text.to_owned())));
        assert!(rows(&StreamInfo::default()).is_empty());
    }
}
