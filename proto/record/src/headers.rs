//! NATS header blocks: finding a value, appending lines and removing the status. A block is the wire form, from `NATS/1.0` to
//! the empty line.

/// First line of a block without a status.
const VERSION_LINE: &[u8] = b"NATS/1.0\r\n";
const LINE_END: &[u8] = b"\r\n";

/// Iterates over the headers after the first line, as name and value. Leading spaces are removed from the value.
pub fn lines(block: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    split_lines(block).skip(1).filter_map(|line| {
        let colon = line.iter().position(|&byte| byte == b':')?;
        let value = &line[colon + 1..];
        let spaces = value.iter().take_while(|&&byte| byte == b' ').count();
        Some((&line[..colon], &value[spaces..]))
    })
}

fn split_lines(block: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = block;
    std::iter::from_fn(move || {
        let end = rest.windows(2).position(|pair| pair == LINE_END)?;
        let line = &rest[..end];
        rest = &rest[end + 2..];
        (!line.is_empty()).then_some(line)
    })
}

/// Returns the first value of header `name`, or `None` if it is absent or empty. Names are case-sensitive, as in nats-server.
pub fn value<'a>(block: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let (_, value) = lines(block).find(|(found, _)| *found == name.as_bytes())?;
    (!value.is_empty()).then_some(value)
}

/// Parses a decimal header value as nats-server does. Invalid input yields `u64::MAX`, which matches no sequence.
pub fn number(value: &[u8]) -> u64 {
    let text = std::str::from_utf8(value).unwrap_or_default();
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse::<i64>()
        .ok()
        .filter(|_| digits)
        .map_or(u64::MAX, |number| number as u64)
}

/// Length of the block's first line, including its CRLF, if that line has a status. A status must not be stored.
pub fn status_len(block: &[u8]) -> Option<usize> {
    if block.starts_with(VERSION_LINE) {
        return None;
    }
    block
        .windows(2)
        .position(|pair| pair == LINE_END)
        .map(|end| end + 2)
}

/// Returns the block without its status, or an empty block if no header remains. `None` if it has no status.
pub fn without_status(block: &[u8]) -> Option<Vec<u8>> {
    let rest = &block[status_len(block)?..];
    if rest == LINE_END || rest.is_empty() {
        return Some(Vec::new());
    }
    Some([VERSION_LINE, rest].concat())
}

/// Builds a header block, either from scratch or by extending an existing one.
pub struct Builder {
    block: Vec<u8>,
}

impl Builder {
    /// Starts with the lines of `block`, which may be empty.
    pub fn from(block: &[u8]) -> Self {
        let lines = block.strip_suffix(LINE_END).unwrap_or(block);
        let mut copy = Vec::with_capacity(block.len() + 160);
        copy.extend_from_slice(if lines.is_empty() { VERSION_LINE } else { lines });
        Self { block: copy }
    }

    /// Starts with a status line.
    pub fn status(code: u16, text: &str) -> Self {
        let block = format!("NATS/1.0 {code} {text}\r\n").into_bytes();
        Self { block }
    }

    pub fn line(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        for part in [name.as_bytes(), b": ", value.as_ref(), LINE_END] {
            self.block.extend_from_slice(part);
        }
        self
    }

    pub fn number(self, name: &str, value: u64) -> Self {
        self.line(name, itoa::Buffer::new().format(value))
    }

    pub fn finish(mut self) -> Vec<u8> {
        self.block.extend_from_slice(LINE_END);
        self.block
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: &[u8] =
        b"NATS/1.0\r\nNats-Msg-Id: a b \r\nNats-Msg-Id2: x\r\nEmpty:\r\nNo colon\r\nNats-Rollup:sub\r\n\r\n";

    #[test]
    fn values_are_found_by_exact_name() {
        assert_eq!(value(BLOCK, "Nats-Msg-Id"), Some(&b"a b "[..]));
        assert_eq!(value(BLOCK, "Nats-Rollup"), Some(&b"sub"[..]));
        assert_eq!(value(BLOCK, "Empty"), None);
        assert_eq!(value(BLOCK, "nats-rollup"), None);
        assert_eq!(value(b"", "A"), None);
        assert_eq!(value(b"NATS/1.0\r\nA: x", "A"), None);
    }

    #[test]
    fn invalid_numbers_parse_as_u64_max() {
        assert_eq!(number(b"17"), 17);
        assert_eq!(number(b"-1"), u64::MAX);
        assert_eq!(number(b"1x"), u64::MAX);
        assert_eq!(number(b"99999999999999999999"), u64::MAX);
    }

    #[test]
    fn a_status_is_not_stored() {
        assert_eq!(without_status(BLOCK), None);
        assert_eq!(without_status(b"NATS/1.0 503\r\n\r\n"), Some(Vec::new()));
        let kept = without_status(b"NATS/1.0 100 Idle\r\nA: b\r\n\r\n");
        assert_eq!(kept.as_deref(), Some(&b"NATS/1.0\r\nA: b\r\n\r\n"[..]));
    }

    #[test]
    fn builder_appends_lines() {
        let new = Builder::from(b"").number("Nats-Sequence", 7).finish();
        assert_eq!(new, b"NATS/1.0\r\nNats-Sequence: 7\r\n\r\n");
        let grown = Builder::from(&new).line("A", "b").finish();
        assert_eq!(grown, b"NATS/1.0\r\nNats-Sequence: 7\r\nA: b\r\n\r\n");
        assert_eq!(
            Builder::status(404, "No Messages").finish(),
            b"NATS/1.0 404 No Messages\r\n\r\n"
        );
    }
}
