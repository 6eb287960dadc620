//! The setting `io`.

/// The kernel interface for sockets and files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Io {
    #[default]
    Uring,
    /// Uses threads for file I/O; for systems that forbid io_uring.
    Epoll,
}

impl Io {
    /// The value of `--io`.
    pub fn flag(self) -> &'static str {
        match self {
            Io::Uring => "uring",
            Io::Epoll => "epoll",
        }
    }

    /// The name in INFO.
    pub fn name(self) -> &'static str {
        match self {
            Io::Uring => "io_uring",
            Io::Epoll => "epoll",
        }
    }
}
