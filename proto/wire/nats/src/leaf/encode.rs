//! Encodes the frames that only leaf links have. The others are in [`crate::encode`].

/// Appends the line of a message: `HMSG` if it has headers, else `LMSG`. `size` counts headers and payload. `queues` are the
/// names of the groups that get it, separated by spaces.
#[inline]
pub fn message_line(
    out: &mut Vec<u8>,
    subject: &[u8],
    reply: &[u8],
    queues: &[u8],
    header_len: usize,
    size: usize,
) {
    let mut digits = itoa::Buffer::new();
    out.reserve(subject.len() + reply.len() + queues.len() + 40);
    out.extend_from_slice(if header_len > 0 { b"HMSG " } else { b"LMSG " });
    out.extend_from_slice(subject);
    out.push(b' ');
    if !queues.is_empty() {
        out.extend_from_slice(if reply.is_empty() { b"| " } else { b"+ " });
    }
    for names in [reply, queues] {
        if !names.is_empty() {
            out.extend_from_slice(names);
            out.push(b' ');
        }
    }
    if header_len > 0 {
        out.extend_from_slice(digits.format(header_len).as_bytes());
        out.push(b' ');
    }
    out.extend_from_slice(digits.format(size).as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// Appends `LS+`, or `LS-` if `weight` is 0. Only a queue group's weight is sent.
pub fn interest(out: &mut Vec<u8>, subject: &[u8], queue: Option<&[u8]>, weight: u32) {
    /// The largest queue weight to send, because both Mainstem and nats-server parse at most nine digits.
    const MAX_WEIGHT: u32 = 999_999_999;
    out.extend_from_slice(if weight > 0 { b"LS+ " } else { b"LS- " });
    out.extend_from_slice(subject);
    if let Some(queue) = queue {
        out.push(b' ');
        out.extend_from_slice(queue);
        if weight > 0 {
            out.push(b' ');
            out.extend_from_slice(itoa::Buffer::new().format(weight.min(MAX_WEIGHT)).as_bytes());
        }
    }
    out.extend_from_slice(b"\r\n");
}

/// Appends `CONNECT {json}`.
pub fn connect(out: &mut Vec<u8>, json: &[u8]) {
    out.extend_from_slice(b"CONNECT ");
    out.extend_from_slice(json);
    out.extend_from_slice(b"\r\n");
}

/// Whether the text can be a subject, reply subject or queue name in a line.
pub fn is_word(text: &[u8]) -> bool {
    !text.is_empty()
        && !text
            .iter()
            .any(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n'))
}
