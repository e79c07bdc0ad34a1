//! Golden transcripts: NATS protocol conversations recorded as text from nats-server and replayed against this broker.
//!
//! A file holds several scenarios. Each runs on its own server, so none sees another's subscriptions:
//!
//! ```text
//! === a-name-that-is-unique-in-all-files
//! server: open                        the profile, golden/profiles/open.conf
//! A open                              connect, and read the server's INFO
//! A> SUB foo 1\r\nPUB foo 2\r\nhi\r\n  send these bytes in one write
//! A ping                              send PING, read up to its PONG; `ping 3`: up to the third PONG
//! A< MSG foo 1 2\r\nhi\r\n            expected input, one protocol message per line
//! A< PONG\r\n
//! ```
//!
//! Other steps: `A read 2` reads two messages, `A info` shows the first INFO, `A closed` reads until the server closes, and `A
//! close` closes the client side. A read ends early if the server closes, which is recorded as `(closed)`.
//!
//! Other headers: `pings: shown` includes the server's own PINGs in the transcript. `varies: REASON` marks a scenario in which
//! nats-server's response depends on how the input is split into writes. `answers: masked` also masks the variable parts of
//! JetStream responses (see [`masking`]). Lines that start with `#` are comments.
//!
//! Bytes are escaped as `\r \n \t \\ \xHH`, a repetition as `\{a*500}`, and an nkey signature of the connection's nonce as
//! `\{sig SEED}`. Server-specific INFO fields are replaced by a `<placeholder>` or omitted (see [`server_message`]).

pub mod connection;
pub mod escape;
pub mod library;
pub mod masking;
pub mod nkey;
pub mod record;
pub mod replay;
pub mod run;
pub mod script;
pub mod server_message;
