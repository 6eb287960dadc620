//! The state of CLIENT REPLY.

/// What CLIENT REPLY asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplyMode {
    #[default]
    On,
    Off,
    /// Off for the next command only.
    SkipNext,
    /// Off for the command that runs now.
    Skipping,
}

impl ReplyMode {
    /// The mode that this argument of CLIENT REPLY asks for.
    pub(crate) fn parse(word: &[u8]) -> Option<ReplyMode> {
        let modes = [("on", ReplyMode::On), ("off", ReplyMode::Off), ("skip", ReplyMode::SkipNext)];
        let mut modes = modes.into_iter();
        modes.find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes())).map(|(_, mode)| mode)
    }
}
