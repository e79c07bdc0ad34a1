//! Format versions, and the tokens that commands of a newer format require.

/// The newest format version that this build supports. Raise it with each new kind of command, since an unknown command stops
/// the group on an older node.
pub const FORMAT_VERSION: u32 = 8;

/// Proof that format version `N`, or a later one, is active.
#[derive(Clone, Copy, Debug)]
pub struct ActiveFormat<const N: u32>(());

/// Proof of format version 8. `docs/internals/formats.md` lists its contents.
pub type Format8 = ActiveFormat<8>;

/// Creates a token. Only the stream service calls this, once it has seen that version `N` is active; it does not re-export it.
pub const fn assume_active<const N: u32>() -> ActiveFormat<N> {
    ActiveFormat(())
}
