//! Which topics go over a bridge, and what they are called on the other side.

use crate::config::{Direction, TopicConfig};

/// One of the two ways over a bridge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    /// From the peer to here.
    In,
    /// From here to the peer.
    Out,
}

/// All topics of a bridge. The first that matches a message counts.
#[derive(Clone, Debug)]
pub(crate) struct Topics(Vec<TopicConfig>);

impl Topics {
    pub(crate) fn new(topics: &[TopicConfig]) -> Self {
        Self(topics.to_vec())
    }

    fn of(&self, way: Way) -> impl Iterator<Item = &TopicConfig> {
        let goes = move |topic: &&TopicConfig| match topic.direction {
            Direction::Both => true,
            Direction::In => way == Way::In,
            Direction::Out => way == Way::Out,
        };
        self.0.iter().filter(goes)
    }

    /// What has to be subscribed where messages come from, each filter once, with its QoS.
    pub(crate) fn filters(&self, way: Way) -> Vec<(String, u8)> {
        let mut filters: Vec<(String, u8)> = Vec::new();
        for topic in self.of(way) {
            let filter = format!("{}{}", prefixes(topic, way).0, topic.filter);
            match filters.iter_mut().find(|(known, _)| *known == filter) {
                Some((_, qos)) => *qos = topic.qos.max(*qos),
                None => filters.push((filter, topic.qos)),
            }
        }
        filters
    }

    /// The topic of a message on the other side, and whether it may be retained there. `None`: it is not for there.
    pub(crate) fn carry(&self, way: Way, topic: &str) -> Option<(String, bool)> {
        self.of(way).find_map(|rule| {
            let (from, to) = prefixes(rule, way);
            let rest = topic.strip_prefix(from)?;
            // The filter's wildcards do not match a `$` that begins the whole topic.
            let is_hidden = from.is_empty() && rest.starts_with('$') && rule.filter.starts_with(['+', '#']);
            let carried = (!is_hidden && matches(rest, &rule.filter)).then(|| format!("{to}{rest}"))?;
            let is_allowed = way == Way::Out || !carried.starts_with('$') || names_literally(rule, &carried);
            (is_allowed && !carried.is_empty()).then_some((carried, rule.retain))
        })
    }

    /// Whether the peer may ask local clients to respond on this topic.
    pub(crate) fn allows_response(&self, topic: &str) -> bool {
        !topic.starts_with('$') || self.0.iter().any(|rule| names_literally(rule, topic))
    }
}

/// Whether the rule matches a local topic and spells out its first level.
fn names_literally(rule: &TopicConfig, topic: &str) -> bool {
    let filter = format!("{}{}", rule.local_prefix, rule.filter);
    filter.split('/').next() == topic.split('/').next() && matches(topic, &filter)
}

/// What stands before the filter where messages come from, and where they go.
fn prefixes(topic: &TopicConfig, way: Way) -> (&str, &str) {
    match way {
        Way::In => (&topic.remote_prefix, &topic.local_prefix),
        Way::Out => (&topic.local_prefix, &topic.remote_prefix),
    }
}

fn matches(topic: &str, filter: &str) -> bool {
    let mut levels = topic.split('/');
    for wanted in filter.split('/') {
        match (wanted, levels.next()) {
            ("#", _) => return true,
            (_, None) => return false,
            ("+", Some(_)) => {}
            (wanted, Some(level)) if wanted == level => {}
            _ => return false,
        }
    }
    levels.next().is_none()
}

/// A filter as the protocol has it: wildcards stand alone in their levels, `#` in the last one.
pub fn is_filter(text: &str) -> bool {
    let mut levels = text.split('/').peekable();
    let is_sound = |level: &str, is_last: bool| match level {
        "#" => is_last,
        "+" => true,
        level => !level.contains(['+', '#', '\0']),
    };
    while let Some(level) = levels.next() {
        if !is_sound(level, levels.peek().is_none()) {
            return false;
        }
    }
    !text.is_empty() && text.len() <= usize::from(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topics(direction: Direction, filter: &str, prefixes: (&str, &str)) -> Topics {
        Topics::new(&[TopicConfig {
            filter: filter.into(),
            direction,
            local_prefix: prefixes.0.into(),
            remote_prefix: prefixes.1.into(),
            ..TopicConfig::default()
        }])
    }

    #[test]
    fn prefixes_are_exchanged() {
        let topics = topics(Direction::Both, "a/#", ("here/", "there/"));
        assert_eq!(topics.filters(Way::Out), [("here/a/#".to_owned(), 1)]);
        assert_eq!(topics.filters(Way::In), [("there/a/#".to_owned(), 1)]);
        let carried = |way, topic| topics.carry(way, topic).map(|(topic, _)| topic);
        assert_eq!(carried(Way::Out, "here/a/b").as_deref(), Some("there/a/b"));
        assert_eq!(carried(Way::In, "there/a").as_deref(), Some("here/a"));
        assert_eq!(carried(Way::In, "here/a"), None);
    }

    #[test]
    fn each_way_has_its_own_topics() {
        let topics = topics(Direction::In, "#", ("", ""));
        assert!(topics.filters(Way::Out).is_empty() && topics.carry(Way::Out, "a").is_none());
        assert!(topics.carry(Way::In, "ü/b").is_some());
        assert!(topics.carry(Way::In, "$SYS/b").is_none());
    }

    #[test]
    fn a_peer_reaches_only_dollar_topics_that_are_spelled_out() {
        for (filter, local, topic, expected) in [
            ("#", "", "far/$JS/x", false),
            ("+/x", "", "far/$JS/x", false),
            ("#", "$", "far/JS/x", false),
            ("$JS/#", "", "far/$JS/x", true),
            ("#", "$JS/", "far/x", true),
        ] {
            let topics = topics(Direction::In, filter, (local, "far/"));
            assert_eq!(
                topics.carry(Way::In, topic).is_some(),
                expected,
                "{local}{filter}"
            );
            assert_eq!(topics.allows_response("$JS/x"), expected, "{local}{filter}");
        }
    }

    #[test]
    fn filters_match_as_the_protocol_says() {
        for (filter, topic, expected) in [
            ("a/+/c", "a/b/c", true),
            ("a/+/c", "a/b", false),
            ("a/#", "a", true),
            ("a/#", "ab", false),
            ("+", "", true),
            ("a", "a/b", false),
            ("$SYS/#", "$SYS/x", true),
        ] {
            assert_eq!(matches(topic, filter), expected, "{filter} {topic}");
        }
        for (filter, expected) in [
            ("a/#", true),
            ("#/a", false),
            ("a+", false),
            ("", false),
            ("/", true),
        ] {
            assert_eq!(is_filter(filter), expected, "{filter}");
        }
    }
}
