//! Formats a comparison as Markdown tables of medians and ratios.

use std::fmt::{self, Display, Formatter};

use crate::compare::columns::{Column, tables};
use crate::compare::{Comparison, RowResult, Runs};
use crate::units::median;

impl Display for Comparison {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        for (title, columns) in tables() {
            let comparison = self;
            Table {
                comparison,
                title,
                columns,
            }
            .fmt(f)?;
        }
        self.write_failures(f)
    }
}

impl Comparison {
    fn write_failures(&self, f: &mut Formatter<'_>) -> fmt::Result {
        for outcome in &self.rows {
            for (name, runs) in self.names.iter().zip(&outcome.brokers) {
                for failure in &runs.failures {
                    writeln!(f, "- not counted: {}, {name}, {failure}", outcome.work)?;
                }
            }
        }
        Ok(())
    }
}

/// One table, with the rows for which its first column has a value.
struct Table<'a> {
    comparison: &'a Comparison,
    title: &'static str,
    columns: &'a [Column],
}

impl Display for Table<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let rows: Vec<&RowResult> = self
            .comparison
            .rows
            .iter()
            .filter(|outcome| self.includes(outcome))
            .collect();
        if rows.is_empty() {
            return Ok(());
        }
        let mut header = format!("| {} |", self.title);
        let mut rule = "|---|".to_owned();
        for Column { title, has_ratio, .. } in self.columns {
            for (index, name) in self.comparison.names.iter().enumerate() {
                header += &match index {
                    0 => format!(" {title}: {name} |"),
                    _ if *has_ratio => format!(" {name} | ratio |"),
                    _ => format!(" {name} |"),
                };
                rule += if index > 0 && *has_ratio {
                    "---:|---:|"
                } else {
                    "---:|"
                };
            }
        }
        writeln!(f, "{header}\n{rule}")?;
        for outcome in rows {
            write!(f, "| {} |", outcome.work)?;
            self.columns
                .iter()
                .try_for_each(|column| column.write_cells(f, outcome))?;
            writeln!(f)?;
        }
        writeln!(f)
    }
}

impl Table<'_> {
    fn includes(&self, outcome: &RowResult) -> bool {
        outcome
            .brokers
            .iter()
            .any(|runs| self.columns[0].median(runs).is_some())
    }
}

impl Column {
    fn median(&self, runs: &Runs) -> Option<f64> {
        median(runs.reports.iter().filter_map(self.extract).collect())
    }

    fn write_cells(&self, f: &mut Formatter<'_>, outcome: &RowResult) -> fmt::Result {
        let first = outcome.brokers.first().and_then(|runs| self.median(runs));
        for (index, runs) in outcome.brokers.iter().enumerate() {
            let value = self.median(runs);
            write!(
                f,
                " {} |",
                value.map_or_else(|| "-".to_owned(), self.format_value)
            )?;
            match first.zip(value) {
                _ if index == 0 || !self.has_ratio => {}
                Some((first, value)) if value > 0.0 => write!(f, " {:.2} |", first / value)?,
                _ => write!(f, " - |")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::report::{BrokerUsage, FailoverGap, Idle, Latency, Report, StreamCreationStats, Unit};

    use super::*;

    fn runs(reports: Vec<Report>) -> Runs {
        Runs {
            reports,
            failures: vec![],
        }
    }

    fn flow(per_second: f64) -> Report {
        Report {
            per_second,
            ..Report::default()
        }
    }

    fn table(work: &str, brokers: impl Into<Vec<Runs>>) -> String {
        let brokers = brokers.into();
        let names = ["a", "b", "c"].map(str::to_owned)[..brokers.len()].to_vec();
        let outcome = RowResult {
            row: "x",
            work: work.to_owned(),
            brokers,
        };
        Comparison {
            names,
            rows: vec![outcome],
        }
        .to_string()
    }

    #[test]
    fn medians_and_their_ratio_are_shown() {
        let a = runs(vec![flow(1e6), flow(9e6), flow(5e6)]);
        let text = table("1:1", [a, runs(vec![flow(2e6)])]);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(
            lines[0],
            "| Speed | per second: a | b | ratio | broker CPU each: a | b | ratio | generator CPU each: a | b |"
        );
        assert_eq!(lines[1], "|---|---:|---:|---:|---:|---:|---:|---:|---:|");
        assert_eq!(
            lines[2],
            "| 1:1 | 5.00M | 2.00M | 2.50 | - | - | - | 0 ns | 0 ns |"
        );
        assert!(!text.contains("Latency") && !text.contains("Memory"), "{text}");
    }

    #[test]
    fn each_other_broker_has_its_ratio() {
        let text = table("1:1", [6e6, 2e6, 3e6].map(|speed| runs(vec![flow(speed)])));
        let lines: Vec<&str> = text.lines().collect();
        assert!(
            lines[0].starts_with("| Speed | per second: a | b | ratio | c | ratio | broker CPU each: a |"),
            "{text}"
        );
        assert!(
            lines[2].starts_with("| 1:1 | 6.00M | 2.00M | 3.00 | 3.00M | 2.00 | - |"),
            "{text}"
        );
        assert_eq!(lines[1].matches('|').count(), lines[2].matches('|').count());
    }

    #[test]
    fn idle_connections_appear_only_in_the_memory_table() {
        let report = |kib: f64| {
            let idle = Idle {
                opened: 1,
                held: 1,
                open_seconds: 0.0,
                resident_bytes_each: Some(kib * 1024.0),
            };
            Report {
                unit: Unit::Connection,
                idle: Some(idle),
                ..Report::default()
            }
        };
        let text = table("idle", [runs(vec![report(2.0)]), runs(vec![report(40.0)])]);
        assert!(text.contains("| idle | 2.00 KiB | 40.00 KiB | 0.05 |"), "{text}");
        assert!(!text.contains("Speed"), "{text}");
    }

    #[test]
    fn fixed_rate_runs_show_latency_and_loss() {
        let latency = Latency {
            samples: 9,
            min_ns: 1,
            p50_ns: 1_500_000,
            p90_ns: 1,
            p99_ns: 2_000_000,
            p999_ns: 1,
            max_ns: 1,
        };
        let report = |lost| Report {
            unit: Unit::Message,
            lost,
            latency: Some(latency.clone()),
            send_delay: Some(latency.clone()),
            ..Report::default()
        };
        let text = table("r3", [runs(vec![report(0)]), runs(vec![report(7)])]);
        assert!(text.contains("| r3 | 1.50 ms | 1.50 ms | 1.00 |"), "{text}");
        assert!(
            text.contains("| r3 | 0 | 7 | - | - | - | - | - | - | 2.00 ms | 2.00 ms |"),
            "{text}"
        );
        assert!(!text.contains("Speed"), "{text}");
    }

    #[test]
    fn idle_streams_show_cost_per_node() {
        let report = |create_seconds| Report {
            unit: Unit::Stream,
            streams: Some(StreamCreationStats {
                created: 1000,
                create_seconds,
                put_off: 0,
            }),
            broker: Some(BrokerUsage {
                nodes: 3,
                cpu_ns_each: 0.0,
                cores: 0.3,
                resident_bytes: 300 << 20,
                written_bytes_each: None,
            }),
            ..Report::default()
        };
        let text = table("held", [runs(vec![report(2.0)]), runs(vec![report(4.0)])]);
        assert!(
            text.contains(
                "| held | 2.00 s | 4.00 s | 0.50 | 10.0% | 10.0% | 1.00 | 100.0 MiB | 100.0 MiB | 1.00 |"
            ),
            "{text}"
        );
        assert!(!text.contains("Speed"), "{text}");
    }

    #[test]
    fn failover_gap_has_its_own_table() {
        let report = |longest_ns| Report {
            gap: Some(FailoverGap {
                longest_ns,
                sent_again: 3,
            }),
            ..Report::default()
        };
        let text = table(
            "kill",
            [
                runs(vec![report(1_000_000_000)]),
                runs(vec![report(5_000_000_000)]),
            ],
        );
        assert!(
            text.contains("| kill | 1.00 s | 5.00 s | 0.20 | 3 | 3 |"),
            "{text}"
        );
        assert!(!text.contains("Speed"), "{text}");
    }

    #[test]
    fn failures_are_listed_below_the_tables() {
        let failed = Runs {
            reports: vec![],
            failures: vec!["run 2: 1 of 9 deliveries were lost".to_owned()],
        };
        let text = table("1:1", [runs(vec![flow(1e6)]), failed]);
        assert!(text.contains("| 1:1 | 1.00M | - | - |"), "{text}");
        assert!(
            text.ends_with("- not counted: 1:1, b, run 2: 1 of 9 deliveries were lost\n"),
            "{text}"
        );
    }
}
