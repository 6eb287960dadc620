//! A temporary folder for a test's data, archives and keys. In flags, `@name` is a path inside it.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::PathBuf;

use anyhow::Result;
use tempfile::TempDir;

use super::server::{Server, ctl};

const BASE_FLAGS: &str = "--cores 2 --enable-debug-command yes --archive-every 200ms";

pub struct Site(TempDir);

impl Site {
    pub fn new() -> Result<Site> {
        Ok(Site(tempfile::tempdir()?))
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn expand(&self, flags: &str) -> String {
        flags.replace('@', &format!("{}/", self.0.path().display()))
    }

    /// As `cp -a`. A name may be an absolute path.
    pub fn copy(&self, from: &str, to: &str) {
        let mut cp = std::process::Command::new("cp");
        assert!(
            cp.arg("-a")
                .args([self.path(from), self.path(to)])
                .status()
                .is_ok_and(|it| it.success())
        );
    }

    /// All files below a folder, with their bytes.
    pub fn files(&self, name: &str) -> BTreeMap<PathBuf, Vec<u8>> {
        let (mut files, mut pending) = (BTreeMap::new(), vec![self.path(name)]);
        while let Some(path) = pending.pop() {
            match std::fs::read_dir(&path) {
                Ok(entries) => pending.extend(entries.flatten().map(|entry| entry.path())),
                Err(_) => files.extend(std::fs::read(&path).map(|bytes| (path, bytes))),
            }
        }
        files
    }

    pub fn start(&self, name: &str, flags: &str) -> Result<Server> {
        let flags = self.expand(&format!("{BASE_FLAGS} {flags}"));
        Server::start(&self.path(name), &flags.split_whitespace().collect::<Vec<_>>())
    }

    /// Expects a start to fail, and returns its output.
    pub fn refuses(&self, name: &str, flags: &str) -> Result<String> {
        let flags = self.expand(&format!("{BASE_FLAGS} {flags}"));
        Server::refuses(&self.path(name), &flags.split_whitespace().collect::<Vec<_>>())
    }

    /// Runs `quoring-ctl` and returns its output. Panics on an unexpected exit code.
    #[track_caller]
    pub fn ctl(&self, command: &str, succeeds: bool) -> String {
        let expanded = self.expand(command);
        let arguments: Vec<_> = expanded.split(' ').map(OsStr::new).collect();
        let (succeeded, output) = ctl(&arguments).expect("quoring-ctl runs");
        assert_eq!(succeeded, succeeds, "{command}: {output}");
        output
    }

    /// As `ctl`, against a running server.
    #[track_caller]
    pub fn run(&self, server: &Server, command: &str, succeeds: bool) -> String {
        self.ctl(&format!("{command} --at {}", server.address()), succeeds)
    }
}
