//! The settings of the server's log, with the names and values that Valkey has (ADR 139).

pub const LEVEL: &str = "loglevel";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Logging {
    pub level: Level,
    pub format: Format,
    pub timestamps: Timestamps,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Level {
    Debug,
    Verbose,
    #[default]
    Notice,
    Warning,
    Nothing,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    #[default]
    Legacy,
    Logfmt,
    Json,
}

/// The field `timestamp` of the formats `logfmt` and `json`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Timestamps {
    #[default]
    Legacy,
    Iso8601,
    Milliseconds,
}
