//! Topic mappings: which topics a bridge forwards, and their names on the other side.

use crate::config::{Direction, TopicConfig};

pub(crate) const SHARE_PREFIX: &str = "$share/";

/// The direction of a message through the bridge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FlowDirection {
    /// From the peer to the local broker.
    In,
    /// From the local broker to the peer.
    Out,
}

impl FlowDirection {
    pub(crate) fn opposite(self) -> Self {
        if self == Self::In { Self::Out } else { Self::In }
    }
}

/// A mapping in one direction.
#[derive(Clone, Debug)]
struct Rule {
    direction: FlowDirection,
    /// `$share/GROUP/`, or empty. It is part of the subscription, but not of the topics.
    share: String,
    topic: TopicConfig,
}

impl Rule {
    fn new(direction: FlowDirection, config: &TopicConfig) -> Self {
        let mut topic = config.clone();
        let [filter, local, remote] = [
            &mut topic.filter,
            &mut topic.local_prefix,
            &mut topic.remote_prefix,
        ]
        .map(take_share);
        let share = match direction {
            FlowDirection::In => filter.or(remote),
            FlowDirection::Out => filter.filter(|_| config.direction == Direction::Out).or(local),
        };
        Self {
            direction,
            share: share.unwrap_or_default(),
            topic,
        }
    }

    fn subscription(&self) -> String {
        format!(
            "{}{}{}",
            self.share,
            prefixes(&self.topic, self.direction).0,
            self.topic.filter
        )
    }

    /// Whether the rule's retained values are reconciled. Those of a shared subscription are not, because it gets no retained
    /// messages and only some of the changes.
    fn is_reconciled(&self) -> bool {
        self.topic.retain && self.share.is_empty()
    }
}

fn take_share(text: &mut String) -> Option<String> {
    let group = text.strip_prefix(SHARE_PREFIX)?.find('/')?;
    Some(text.drain(..=SHARE_PREFIX.len() + group).collect())
}

/// All mappings of a bridge. The first that matches a message applies.
#[derive(Clone, Debug)]
pub(crate) struct TopicMappings(Vec<Rule>);

impl TopicMappings {
    pub(crate) fn new(topics: &[TopicConfig]) -> Self {
        let rules = topics.iter().flat_map(|topic| {
            let directions: &[FlowDirection] = match topic.direction {
                Direction::Both => &[FlowDirection::In, FlowDirection::Out],
                Direction::In => &[FlowDirection::In],
                Direction::Out => &[FlowDirection::Out],
            };
            directions
                .iter()
                .map(move |direction| Rule::new(*direction, topic))
        });
        Self(rules.collect())
    }

    fn rules(&self, direction: FlowDirection) -> impl Iterator<Item = &Rule> {
        self.0.iter().filter(move |rule| rule.direction == direction)
    }

    /// Whether the retained values of this subscription at the peer are reconciled.
    pub(crate) fn reconciles_retained(&self, filter: &str) -> bool {
        self.rules(FlowDirection::In)
            .any(|rule| rule.is_reconciled() && rule.subscription() == filter)
    }

    /// The local filters whose retained values are reconciled.
    pub(crate) fn retained_filters(&self) -> Vec<String> {
        let rules = self.0.iter().filter(|rule| rule.is_reconciled());
        let filters = rules.map(|Rule { topic, .. }| format!("{}{}", topic.local_prefix, topic.filter));
        let mut filters: Vec<_> = filters
            .map(|filter| if is_filter(&filter) { filter } else { "#".into() })
            .collect();
        filters.sort();
        filters.dedup();
        filters
    }

    /// Returns the remote topic that receives a local topic's retained value.
    pub(crate) fn retained_target(&self, local: &str) -> Option<String> {
        let (target, rule) = self.find(FlowDirection::Out, local)?;
        rule.is_reconciled().then_some(target)
    }

    /// The highest QoS that a local topic is forwarded with.
    pub(crate) fn outbound_qos(&self, local: &str) -> u8 {
        self.find(FlowDirection::Out, local)
            .map_or(0, |(_, rule)| rule.topic.qos)
    }

    /// Returns the remote topic from which a local topic gets its retained value, and the QoS.
    pub(crate) fn retained_source(&self, local: &str) -> Option<(String, u8)> {
        self.rules(FlowDirection::In).find_map(|Rule { topic, .. }| {
            let source = format!(
                "{}{}",
                topic.remote_prefix,
                local.strip_prefix(&topic.local_prefix)?
            );
            let (mapped, rule) = self.find(FlowDirection::In, &source)?;
            (mapped == local && rule.is_reconciled()).then_some((source, rule.topic.qos))
        })
    }

    /// Returns the distinct filters to subscribe to at the sending broker, each with its highest QoS.
    pub(crate) fn filters(&self, direction: FlowDirection) -> Vec<(String, u8)> {
        let mut filters: Vec<(String, u8)> = Vec::new();
        for rule in self.rules(direction) {
            let filter = rule.subscription();
            let topic = &rule.topic;
            match filters.iter_mut().find(|(known, _)| *known == filter) {
                Some((_, qos)) => *qos = topic.qos.max(*qos),
                None => filters.push((filter, topic.qos)),
            }
        }
        filters
    }

    /// Maps a topic to the other side, and returns whether the message may be retained there. `None` if no mapping applies.
    pub(crate) fn map_topic(&self, direction: FlowDirection, topic: &str) -> Option<(String, bool)> {
        self.find(direction, topic)
            .map(|(mapped, rule)| (mapped, rule.topic.retain))
    }

    fn find(&self, direction: FlowDirection, topic: &str) -> Option<(String, &Rule)> {
        if topic.is_empty() || topic.contains(['+', '#', '\0']) {
            return None;
        }
        self.rules(direction)
            .find_map(|found @ Rule { topic: rule, .. }| {
                let (from, to) = prefixes(rule, direction);
                let rest = topic.strip_prefix(from)?;
                // Wildcards do not match a topic that starts with `$`.
                let is_hidden =
                    from.is_empty() && rest.starts_with('$') && rule.filter.starts_with(['+', '#']);
                let mapped = (!is_hidden && matches(rest, &rule.filter)).then(|| format!("{to}{rest}"))?;
                let is_allowed = direction == FlowDirection::Out
                    || !mapped.starts_with('$')
                    || names_literally(rule, &mapped);
                (is_allowed && !mapped.is_empty()).then_some((mapped, found))
            })
    }

    /// Whether the peer may ask local clients to respond on this topic.
    pub(crate) fn allows_response(&self, topic: &str) -> bool {
        !topic.starts_with('$') || self.0.iter().any(|rule| names_literally(&rule.topic, topic))
    }
}

/// Whether the rule matches a local topic and spells out its first level.
fn names_literally(rule: &TopicConfig, topic: &str) -> bool {
    let filter = format!("{}{}", rule.local_prefix, rule.filter);
    filter.split('/').next() == topic.split('/').next() && matches(topic, &filter)
}

/// Returns the topic prefixes at the sender and at the receiver.
fn prefixes(topic: &TopicConfig, direction: FlowDirection) -> (&str, &str) {
    match direction {
        FlowDirection::In => (&topic.remote_prefix, &topic.local_prefix),
        FlowDirection::Out => (&topic.local_prefix, &topic.remote_prefix),
    }
}

pub(crate) fn matches(topic: &str, filter: &str) -> bool {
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

/// Whether `text` is a valid MQTT filter: each wildcard fills an entire level, and `#` is last.
pub fn is_filter(text: &str) -> bool {
    let mut levels = text.split('/').peekable();
    let is_valid_level = |level: &str, is_last: bool| match level {
        "#" => is_last,
        "+" => true,
        level => !level.contains(['+', '#', '\0']),
    };
    while let Some(level) = levels.next() {
        if !is_valid_level(level, levels.peek().is_none()) {
            return false;
        }
    }
    !text.is_empty() && text.len() <= usize::from(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topics(direction: Direction, filter: &str, prefixes: (&str, &str)) -> TopicMappings {
        TopicMappings::new(&[TopicConfig {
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
        assert_eq!(topics.filters(FlowDirection::Out), [("here/a/#".to_owned(), 1)]);
        assert_eq!(topics.filters(FlowDirection::In), [("there/a/#".to_owned(), 1)]);
        let mapped = |direction, topic| topics.map_topic(direction, topic).map(|(topic, _)| topic);
        assert_eq!(
            mapped(FlowDirection::Out, "here/a/b").as_deref(),
            Some("there/a/b")
        );
        assert_eq!(mapped(FlowDirection::In, "there/a").as_deref(), Some("here/a"));
        assert_eq!(mapped(FlowDirection::In, "here/a"), None);
    }

    #[test]
    fn a_share_is_part_of_the_subscription_only() {
        for (filter, remote) in [("$share/g/jobs/#", "far/"), ("jobs/#", "$share/g/far/")] {
            let topics = topics(Direction::Both, filter, ("", remote));
            assert_eq!(topics.filters(FlowDirection::In)[0].0, "$share/g/far/jobs/#");
            assert_eq!(topics.filters(FlowDirection::Out)[0].0, "jobs/#");
            assert_eq!(
                topics.map_topic(FlowDirection::In, "far/jobs/1").unwrap().0,
                "jobs/1"
            );
            assert_eq!(topics.retained_source("jobs/1"), None);
        }
    }

    proptest::proptest! {
        #[test]
        fn a_two_way_mapping_is_its_own_inverse(local in "([ab]/){0,2}", remote in "([ab]/){0,2}", rest in "[ab/]{1,6}") {
            let topics = topics(Direction::Both, "#", (&local, &remote));
            let here = format!("{local}{rest}");
            let there = format!("{remote}{rest}");
            assert_eq!(topics.retained_target(&here).as_ref(), Some(&there));
            assert_eq!(topics.retained_source(&here), Some((there, 1)));
        }
    }

    #[test]
    fn each_direction_has_its_own_topics() {
        let topics = topics(Direction::In, "#", ("", ""));
        assert!(
            topics.filters(FlowDirection::Out).is_empty()
                && topics.map_topic(FlowDirection::Out, "a").is_none()
        );
        assert!(topics.map_topic(FlowDirection::In, "ü/b").is_some());
        assert!(topics.map_topic(FlowDirection::In, "$SYS/b").is_none());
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
                topics.map_topic(FlowDirection::In, topic).is_some(),
                expected,
                "{local}{filter}"
            );
            assert_eq!(topics.allows_response("$JS/x"), expected, "{local}{filter}");
        }
    }

    #[test]
    fn filter_matching_follows_the_mqtt_spec() {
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
