//! The filters of a link's source. A link that reads a queue is refused if the broker cannot apply one of its filters.

use std::sync::Arc;

use mainstem_queues::{Offset, StreamFilter};
use mainstem_streams::{Selector, TrustedClock};
use wire_amqp10::{Descriptor, Field, Map, Value};

use super::selectors;
use crate::error::Refusal;

const fn descriptor(code: u64, name: &'static str) -> Descriptor {
    Descriptor { code, name }
}

const JMS_SELECTOR: Descriptor = descriptor(0x0000_468C_0000_0004, "apache.org:selector-filter:string");
const NO_LOCAL: Descriptor = descriptor(0x0000_468C_0000_0003, "apache.org:no-local-filter:list");
const SQL: Descriptor = descriptor(0x120, "amqp:sql-filter");
const PROPERTIES: Descriptor = descriptor(0x173, "amqp:properties-filter");
const APPLICATION_PROPERTIES: Descriptor = descriptor(0x174, "amqp:application-properties-filter");

/// Maximum number of filters on a link's source. Each filter is evaluated for every message.
const MAX_FILTERS: usize = 8;

pub(super) struct JmsSelector {
    pub(super) text: Box<str>,
    pub(super) selector: Selector,
}

#[derive(Default)]
pub(super) struct Filters {
    jms: Option<JmsSelector>,
    /// Offset at which the link starts reading. `offset`, `stream` and `conditions` apply only to stream queues.
    pub(super) offset: Option<Offset>,
    stream: StreamFilter,
    conditions: Vec<Selector>,
}

impl Filters {
    pub(super) fn parse(filters: Map<'_>, clock: &Arc<TrustedClock>) -> Result<Self, Refusal> {
        if filters.iter().count() > MAX_FILTERS {
            return Err(Refusal::invalid(format!(
                "a source is limited to {MAX_FILTERS} filters"
            )));
        }
        let mut parsed = Self::default();
        for (key, filter) in filters.iter() {
            let name = key.text().unwrap_or_default();
            match filter {
                Value::Null => {}
                Value::Described(described) => {
                    parsed.add(name, described.descriptor(), described.value(), clock)?
                }
                // Some clients omit the filter's descriptor, and identify the filter only by its key in the filter set.
                value => parsed.add(name, key, value, clock)?,
            }
        }
        Ok(parsed)
    }

    fn add(
        &mut self,
        name: &str,
        descriptor: Value<'_>,
        value: Value<'_>,
        clock: &Arc<TrustedClock>,
    ) -> Result<(), Refusal> {
        let invalid = |expected: &str| Refusal::invalid(format!("filter {name:?} must be {expected}"));
        let text = || value.text().ok_or_else(|| invalid("a string"));
        let map = || Map::decode(value).map_err(|_| invalid("a map"));
        match descriptor.text() {
            Some("rabbitmq:stream-offset-spec") => {
                let expected = "first, last, next, an offset, a timestamp or an interval such as 7D";
                self.offset = Some(parse_offset(value, clock).ok_or_else(|| invalid(expected))?);
            }
            Some("rabbitmq:stream-filter") => {
                let values: Option<_> = value
                    .multiple()
                    .map(|value| value.text().map(Box::from))
                    .collect();
                self.stream.values = values.ok_or_else(|| invalid("a string or a list of strings"))?;
            }
            Some("rabbitmq:stream-match-unfiltered") => {
                self.stream.match_unfiltered = bool::decode(value).map_err(|_| invalid("a boolean"))?;
            }
            _ if JMS_SELECTOR.matches(descriptor) && self.jms.is_some() => {
                return Err(invalid("the only selector"));
            }
            _ if JMS_SELECTOR.matches(descriptor) => {
                if !text()?.trim().is_empty() {
                    self.jms = Some(JmsSelector {
                        text: text()?.into(),
                        selector: selectors::jms(text()?)?,
                    });
                }
            }
            _ if SQL.matches(descriptor) => self.conditions.push(selectors::sql(text()?, clock)?),
            _ if PROPERTIES.matches(descriptor) => self.conditions.push(selectors::properties(map()?)?),
            _ if APPLICATION_PROPERTIES.matches(descriptor) => {
                self.conditions.push(selectors::application_properties(map()?)?);
            }
            _ if NO_LOCAL.matches(descriptor) => return Err(Refusal::unsupported("noLocal")),
            _ => return Err(Refusal::unsupported(&format!("filter {name:?}"))),
        }
        Ok(())
    }

    /// Returns the text of the JMS selector, or an empty string if the source has no selector.
    pub(super) fn selector_text(&self) -> &str {
        self.jms.as_ref().map_or("", |jms| &jms.text)
    }

    pub(super) fn check_for_queue(&self) -> Result<(), Refusal> {
        if self.offset.is_some() || !self.stream.values.is_empty() || !self.conditions.is_empty() {
            return Err(Refusal::unsupported(
                "offsets and filters other than a JMS selector, except on stream queues",
            ));
        }
        Ok(())
    }

    /// Returns the JMS selector, if any, for a non-stream queue. Fails if a filter that requires a stream queue is set.
    pub(super) fn into_queue_selector(self) -> Result<Option<JmsSelector>, Refusal> {
        self.check_for_queue()?;
        Ok(self.jms)
    }

    pub(super) fn into_stream_filter(mut self) -> StreamFilter {
        let mut conditions = self.conditions;
        conditions.extend(self.jms.map(|jms| jms.selector));
        if !conditions.is_empty() {
            let selects = move |block: &[u8]| conditions.iter().all(|condition| condition.selects(block));
            self.stream.condition = Some(Selector::new(selects));
        }
        self.stream
    }
}

fn parse_offset(value: Value<'_>, clock: &TrustedClock) -> Option<Offset> {
    match value {
        Value::Timestamp(time_ms) => Some(Offset::Since((time_ms.max(0) as u64).saturating_mul(1_000_000))),
        Value::String(text) | Value::Symbol(text) => Offset::parse(text, clock),
        number => number.integer()?.try_into().ok().map(Offset::At),
    }
}
