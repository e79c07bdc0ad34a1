//! Formats a report as text.

use std::fmt::{self, Display, Formatter};

use super::{
    BrokerUsage, FailoverGap, GeneratorUsage, Idle, Latency, RefusedPublishes, Report, StreamCreationStats,
    Unit,
};
use crate::units::{format_nanos, format_rate, format_thousands};

impl Unit {
    fn name(self) -> &'static str {
        match self {
            Self::Delivery => "delivery",
            Self::Message => "message",
            Self::Request => "request",
            Self::Connection => "connection",
            Self::Stream => "stream",
            Self::Queue => "queue",
            Self::Session => "session",
        }
    }

    pub(super) fn plural(self) -> &'static str {
        match self {
            Self::Delivery => "deliveries",
            Self::Message => "messages",
            Self::Request => "requests",
            Self::Connection => "connections",
            Self::Stream => "streams",
            Self::Queue => "queues",
            Self::Session => "sessions",
        }
    }
}

impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let unit = self.unit.name();
        let units = self.unit.plural();
        writeln!(f, "{}", self.work)?;
        writeln!(
            f,
            "  count      {} {units} in {:.2} s",
            format_thousands(self.count),
            self.seconds
        )?;
        if self.unit == Unit::Delivery && self.published > 0 {
            writeln!(f, "  published  {} messages", format_thousands(self.published))?;
        }
        if self.lost > 0 || self.surplus > 0 {
            writeln!(
                f,
                "  LOST       {}, surplus {}",
                format_thousands(self.lost),
                format_thousands(self.surplus)
            )?;
        }
        if let Some(refused) = &self.refused {
            write!(f, "{refused}")?;
        }
        if let Some(StreamCreationStats {
            created,
            create_seconds,
            put_off,
        }) = &self.streams
        {
            let created = format_thousands(*created);
            write!(f, "  created    {created} streams in {create_seconds:.2} s")?;
            match put_off {
                0 => writeln!(f)?,
                times => writeln!(f, ", deferred {times} times")?,
            }
        }
        if let Some(idle) = &self.idle {
            write!(f, "{idle}")?;
        } else if let Some(gap) = &self.gap {
            write!(f, "{gap}")?;
        } else if self.unit != Unit::Stream {
            let each = format_rate(self.per_second);
            let megabytes = self.megabytes_per_second;
            writeln!(f, "  rate       {each} {units}/s, {megabytes:.1} MB/s")?;
        }
        if let Some(latency) = &self.latency {
            writeln!(f, "  latency    {latency}")?;
        }
        if let Some(delay) = &self.send_delay {
            writeln!(f, "  send delay {delay}")?;
        }
        if let Some(broker) = &self.broker {
            writeln!(
                f,
                "  broker     {:.0} ns CPU per {unit}, {broker}",
                broker.cpu_ns_each
            )?;
        }
        let GeneratorUsage {
            cpu_ns_each: ns,
            cores,
        } = self.generator;
        write!(f, "  generator  {ns:.0} ns CPU per {unit}, {cores:.2} cores")
    }
}

impl Display for BrokerUsage {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let mib = self.resident_bytes >> 20;
        write!(f, "{:.2} cores, {mib} MiB resident", self.cores)?;
        if self.nodes > 1 {
            let percent = self.cpu_percent_per_node();
            let mib = self.resident_bytes_per_node() / 1_048_576.0;
            write!(f, "; per node {percent:.1}% of a core, {mib:.0} MiB")?;
        }
        Ok(())
    }
}

impl Display for RefusedPublishes {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let count = format_thousands(self.count);
        let from = self.from_seconds;
        let to = self.to_seconds;
        writeln!(
            f,
            "  refused    {count}, due from {from:.3} s to {to:.3} s: {}",
            self.first
        )
    }
}

impl Display for FailoverGap {
    #[allow(clippy::cast_precision_loss, reason = "printed with three digits")]
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let longest = format_nanos(self.longest_ns as f64);
        writeln!(
            f,
            "  gap        {longest} at most, {} resent",
            format_thousands(self.sent_again)
        )
    }
}

impl Display for Latency {
    #[allow(clippy::cast_precision_loss, reason = "printed with three digits")]
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        for (name, value) in [
            ("min", self.min_ns),
            ("p50", self.p50_ns),
            ("p90", self.p90_ns),
            ("p99", self.p99_ns),
            ("p99.9", self.p999_ns),
        ] {
            write!(f, "{name} {}, ", format_nanos(value as f64))?;
        }
        write!(f, "max {}", format_nanos(self.max_ns as f64))
    }
}

impl Display for Idle {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "  opened     {} in {:.2} s",
            format_thousands(self.opened),
            self.open_seconds
        )?;
        writeln!(f, "  held       {}", format_thousands(self.held))?;
        match self.resident_bytes_each {
            Some(bytes) => {
                let kib = bytes / 1024.0;
                let mib = kib * self.held as f64 / 1024.0;
                writeln!(f, "  memory     {kib:.2} KiB each, {mib:.1} MiB in total")
            }
            None => Ok(()),
        }
    }
}
