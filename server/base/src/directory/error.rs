//! The error of reading a data directory, and of a start.

pub type StartError = Box<dyn std::error::Error + Send + Sync>;
