//! Session flow control, which counts transfer frames in each direction. Transfer IDs are serial numbers, which wrap around.

use wire_amqp10::{Begin, Flow, FrameKind, write_frame};

/// The session window that the broker announces in both directions. It is large, because link credit limits publishers instead.
const WINDOW: u32 = 1 << 20;

pub(crate) struct Windows {
    pub(crate) channel: u16,
    next_incoming_id: u32,
    /// Number of transfer frames received on this session since the broker last announced its full incoming window.
    received_frames: u32,
    next_outgoing_id: u32,
    /// The number of transfer frames that the client's incoming window still allows.
    remote_window: u32,
}

impl Windows {
    pub(super) fn new(channel: u16, begin: &Begin) -> Self {
        Self {
            channel,
            next_incoming_id: begin.next_outgoing_id,
            received_frames: 0,
            next_outgoing_id: 0,
            remote_window: begin.incoming_window,
        }
    }

    pub(super) fn begin(&self, handle_max: u32) -> Begin {
        Begin {
            remote_channel: Some(self.channel),
            next_outgoing_id: self.next_outgoing_id,
            incoming_window: WINDOW,
            outgoing_window: WINDOW,
            handle_max: Some(handle_max),
        }
    }

    pub(super) fn on_flow(&mut self, flow: &Flow<'_>) {
        // The client's `incoming-window` is relative to the transfer frames that the client had received when it sent the flow
        // frame. Subtract the frames still in flight, which may outnumber the window.
        let in_flight = self
            .next_outgoing_id
            .wrapping_sub(flow.next_incoming_id.unwrap_or(0));
        self.remote_window = flow.incoming_window.saturating_sub(in_flight);
    }

    /// Counts a transfer frame from the client, and renews the session window once half of it is used.
    pub(crate) fn on_received(&mut self, out: &mut Vec<u8>) {
        self.next_incoming_id = self.next_incoming_id.wrapping_add(1);
        self.received_frames += 1;
        if self.received_frames >= WINDOW / 2 {
            self.write_flow(out, Flow::default());
        }
    }

    pub(crate) fn may_send(&self) -> bool {
        self.remote_window > 0
    }

    /// Counts a transfer frame sent to the client against the client's incoming window.
    pub(crate) fn on_sent(&mut self) {
        self.next_outgoing_id = self.next_outgoing_id.wrapping_add(1);
        self.remote_window = self.remote_window.saturating_sub(1);
    }

    /// Appends a flow frame that combines the session's window state with the link-level fields of `link`.
    pub(crate) fn write_flow(&mut self, out: &mut Vec<u8>, link: Flow<'_>) {
        self.received_frames = 0;
        let flow = Flow {
            next_incoming_id: Some(self.next_incoming_id),
            incoming_window: WINDOW,
            next_outgoing_id: self.next_outgoing_id,
            outgoing_window: WINDOW,
            ..link
        };
        write_frame(out, FrameKind::Amqp, self.channel, &flow);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remote_window_excludes_frames_in_flight_and_survives_a_wrap() {
        let mut windows = Windows::new(0, &Begin::default());
        windows.next_outgoing_id = u32::MAX;
        (0..3).for_each(|_| windows.on_sent());
        let mut window_after = |incoming_window| {
            windows.on_flow(&Flow {
                next_incoming_id: Some(u32::MAX),
                incoming_window,
                ..Flow::default()
            });
            windows.remote_window
        };
        assert_eq!([window_after(10), window_after(3), window_after(1)], [7, 0, 0]);
    }
}
