//! The error of reading a data directory, and of startup.

pub type StartError = Box<dyn std::error::Error + Send + Sync>;
