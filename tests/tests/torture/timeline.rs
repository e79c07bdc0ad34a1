//! Renders a run as an SVG timeline: one row per kind of fault, and one per client of the cross-protocol workload.

use std::collections::BTreeSet;
use std::fmt::{self, Formatter};

use crate::torture::nemesis::Fault;

const LABEL_WIDTH: u64 = 230;
const PLOT_WIDTH: u64 = 1200;
const ROW_HEIGHT: usize = 18;
/// Intervals without events that are longer than this are drawn as gaps in a client's row.
const MIN_GAP_MS: u64 = 500;

const FAULT_COLOR: &str = "#444";
const RECOVERY_COLOR: &str = "#e69f00";
const ACTIVE_COLOR: &str = "#56b4e9";
const LOST_COLOR: &str = "#d00";

#[derive(Clone, Copy)]
pub struct FaultEvent {
    pub fault: Fault,
    pub begun_ms: u64,
    pub healed_ms: u64,
    pub recovered_ms: u64,
}

pub struct ClientRow {
    pub name: String,
    pub events_ms: Vec<u64>,
    /// Acknowledgement times of the messages that never arrived.
    pub lost_ms: Vec<u64>,
}

pub struct Timeline {
    pub end_ms: u64,
    pub fault_events: Vec<FaultEvent>,
    pub client_rows: Vec<ClientRow>,
}

impl Timeline {
    fn x(&self, ms: u64) -> u64 {
        LABEL_WIDTH + ms.min(self.end_ms) * PLOT_WIDTH / self.end_ms.max(1)
    }

    fn write_bar(
        &self,
        f: &mut Formatter<'_>,
        row: usize,
        (from_ms, to_ms): (u64, u64),
        color: &str,
    ) -> fmt::Result {
        let x = self.x(from_ms);
        let y = row * ROW_HEIGHT + 4;
        let width = (self.x(to_ms) - x).max(1);
        let title = format!("<title>{from_ms} to {to_ms} ms</title>");
        writeln!(
            f,
            r#"<rect x="{x}" y="{y}" width="{width}" height="12" fill="{color}">{title}</rect>"#
        )
    }
}

fn write_label(f: &mut Formatter<'_>, x: u64, row: usize, color: &str, text: &str) -> fmt::Result {
    writeln!(
        f,
        r#"<text x="{x}" y="{}" fill="{color}">{text}</text>"#,
        row * ROW_HEIGHT + 14
    )
}

/// Merges events into periods of activity.
fn activity_periods(events_ms: &[u64]) -> Vec<(u64, u64)> {
    let mut sorted = events_ms.to_vec();
    sorted.sort_unstable();
    let runs = sorted.chunk_by(|earlier, later| later - earlier <= MIN_GAP_MS);
    runs.map(|run| (run[0], run[run.len() - 1])).collect()
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let faults: BTreeSet<Fault> = self.fault_events.iter().map(|event| event.fault).collect();
        let first_client_row = faults.len() + 3;
        let width = LABEL_WIDTH + PLOT_WIDTH + 50;
        let height = (first_client_row + self.client_rows.len() + 1) * ROW_HEIGHT;
        let style = r#"font-family="sans-serif" font-size="12""#;
        writeln!(
            f,
            r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" {style}>"#
        )?;
        writeln!(f, r#"<rect width="100%" height="100%" fill="white"/>"#)?;
        let legend = [
            (FAULT_COLOR, "fault"),
            (RECOVERY_COLOR, "recovery"),
            (ACTIVE_COLOR, "messages"),
            (LOST_COLOR, "acknowledged and lost"),
        ];
        for (column, (color, name)) in (0..).zip(legend) {
            write_label(f, LABEL_WIDTH + 100 * column, 0, color, &format!("■ {name}"))?;
        }
        let tick_ms = (self.end_ms / 15).max(1).next_multiple_of(10_000);
        for ms in (0..=self.end_ms).step_by(tick_ms as usize) {
            writeln!(
                f,
                r#"<path d="M{} {ROW_HEIGHT}V{height}" stroke="lightgray"/>"#,
                self.x(ms)
            )?;
            write_label(f, self.x(ms) + 3, 1, "black", &format!("{} s", ms / 1000))?;
        }
        for (row, fault) in (2..).zip(faults) {
            write_label(f, 5, row, "black", fault.name())?;
            for event in self.fault_events.iter().filter(|event| event.fault == fault) {
                self.write_bar(f, row, (event.healed_ms, event.recovered_ms), RECOVERY_COLOR)?;
                self.write_bar(f, row, (event.begun_ms, event.healed_ms), FAULT_COLOR)?;
            }
        }
        for (row, client) in (first_client_row..).zip(&self.client_rows) {
            write_label(f, 5, row, "black", &client.name)?;
            for (events_ms, color) in [(&client.events_ms, ACTIVE_COLOR), (&client.lost_ms, LOST_COLOR)] {
                activity_periods(events_ms)
                    .into_iter()
                    .try_for_each(|period| self.write_bar(f, row, period, color))?;
            }
        }
        writeln!(f, "</svg>")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_split_periods() {
        assert_eq!(activity_periods(&[2000, 100, 0, 600]), [(0, 600), (2000, 2000)]);
        assert_eq!(activity_periods(&[]), []);
    }
}
