//! The real `quoring` binary on a free port of 127.0.0.1, in a directory of its own.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Mutex, Once};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::client::Client;
use super::encryption::give_key;

/// Start may have to make a log segment on a loaded disk.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// An orderly stop may have to write checkpoints.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Log lines to include in the error when a server exits abnormally.
const LAST_LINES: usize = 20;

pub struct Server {
    child: Child,
    address: SocketAddr,
    /// The log lines that [`Server::await_line`] has not read yet.
    log: Mutex<Receiver<String>>,
    /// A second copy of the log lines, until the server is ready.
    start_log: Option<Mutex<Receiver<String>>>,
    /// The log output up to that point.
    said_at_start: String,
}

/// The binary: `QUORING_BIN`, or the one that `cargo test --workspace` builds.
pub fn binary() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("QUORING_BIN") {
        let path = PathBuf::from(path);
        if path.is_absolute() {
            return Ok(path);
        }
        // Tests run in their package's directory; the name is relative to the workspace.
        return Ok(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path));
    }
    built_program("quoring")
}

pub fn ctl_binary() -> Result<PathBuf> {
    built_program("quoring-ctl")
}

/// Finds a program of this build. Cargo puts tests somewhere below the folder of the programs.
fn built_program(name: &str) -> Result<PathBuf> {
    let test = std::env::current_exe().context("where this program is")?;
    let mut candidates = test.ancestors().skip(1).map(|folder| folder.join(name));
    candidates.find(|path| path.is_file()).with_context(|| {
        format!("no {name} above {}; build it with: cargo build --workspace", test.display())
    })
}

/// Runs `quoring-ctl`. Returns whether it succeeded, and its output.
pub fn ctl(arguments: &[&OsStr]) -> Result<(bool, String)> {
    let mut command = Command::new(ctl_binary()?);
    let output = give_key(&mut command).args(arguments).output().context("quoring-ctl")?;
    Ok((output.status.success(), String::from_utf8([output.stdout, output.stderr].concat())?))
}

/// Repairs a directory, and returns the reported losses, one per line. Runs in a subprocess, since
/// a process that another test is forking would inherit this process's file locks.
pub fn repair(directory: &Path, accepts_loss: bool) -> Result<Vec<String>> {
    let accepted = accepts_loss.then_some("--yes-i-accept-losing-acknowledged-writes");
    let accepted = accepted.map(OsStr::new);
    let arguments = [OsStr::new("repair"), directory.as_os_str()];
    match ctl(&arguments.into_iter().chain(accepted).collect::<Vec<_>>())? {
        (true, output) => {
            Ok(output.lines().filter(|line| line.contains("lost: ")).map(str::to_owned).collect())
        }
        (false, output) => bail!("{output}"),
    }
}

impl Server {
    /// Starts the binary with extra arguments, and waits until it accepts clients.
    pub fn start(directory: &Path, arguments: &[&str]) -> Result<Server> {
        Server::start_by(Command::new(binary()?), directory, arguments)
    }

    /// As `start`, with a command that execs the binary, possibly in a changed environment.
    pub fn start_by(command: Command, directory: &Path, arguments: &[&str]) -> Result<Server> {
        Server::start_until(command, directory, arguments, "ready")
    }

    /// Starts a node that must wait for its cluster. Call [`Server::await_ready`] later.
    pub fn start_waiting(directory: &Path, arguments: &[&str]) -> Result<Server> {
        Server::start_waiting_by(Command::new(binary()?), directory, arguments)
    }

    /// As `start_waiting`, with a command that execs or spawns the binary.
    pub fn start_waiting_by(
        command: Command,
        directory: &Path,
        arguments: &[&str],
    ) -> Result<Server> {
        Server::start_until(command, directory, arguments, "waits for its cluster")
    }

    /// Starts a server that is expected to stall while loading its data.
    pub fn start_loading(directory: &Path, arguments: &[&str]) -> Result<Server> {
        Server::start_until(
            Command::new(binary()?),
            directory,
            arguments,
            "listening; loading data",
        )
    }

    /// Starts a node without waiting for readiness, which may need nodes that start later.
    pub fn launch(command: Command, directory: &Path, arguments: &[&str]) -> Result<Server> {
        Server::start_until(command, directory, arguments, "")
    }

    pub fn await_ready(&mut self) -> Result<()> {
        let Some(log) = self.start_log.take() else { return Ok(()) };
        let log = log.into_inner().map_err(|_| anyhow!("its log"))?;
        loop {
            let line = log.recv_timeout(START_TIMEOUT).context("it is not ready")?;
            if line.contains("address=") && line.contains("ready") {
                self.address = address_in(&line)?;
                return Ok(());
            }
            self.said_at_start += &line;
            self.said_at_start.push('\n');
        }
    }

    fn start_until(
        mut command: Command,
        directory: &Path,
        arguments: &[&str],
        marker: &str,
    ) -> Result<Server> {
        static RAISED: Once = Once::new();
        RAISED.call_once(raise_files_limit);
        let mut child = give_key(&mut command)
            .args(segment_flags(arguments))
            .args(["--port", "0", "--dir"])
            .arg(directory)
            .args(arguments)
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .env("NO_COLOR", "1")
            .spawn()
            .context("cannot start quoring")?;
        let stderr = child.stderr.take().context("its messages")?;
        let ((sender, log), (start_sender, start_log)) = (channel(), channel::<String>());
        std::thread::spawn(move || {
            for line in BufReader::new(stderr).lines().map_while(|line| line.ok()) {
                let _ = start_sender.send(line.clone());
                // The test may have ended, or closed the log.
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        let mut output = String::new();
        loop {
            let Ok(line) = start_log.recv_timeout(START_TIMEOUT) else {
                let _ = child.kill();
                let _ = child.wait();
                bail!("quoring did not start: {output}");
            };
            if line.contains("address=") && line.contains(marker) {
                let address = address_in(&line)?;
                let start_log = (!line.contains("ready")).then(|| Mutex::new(start_log));
                let log = Mutex::new(log);
                return Ok(Server { child, address, log, start_log, said_at_start: output });
            }
            output += &line;
            output.push('\n');
        }
    }

    /// Runs the binary, expects it to refuse to start, and returns its output.
    pub fn refuses(directory: &Path, arguments: &[&str]) -> Result<String> {
        Server::refuses_by(Command::new(binary()?), directory, arguments)
    }

    /// As `refuses`, with a command that execs the binary.
    pub fn refuses_by(
        mut command: Command,
        directory: &Path,
        arguments: &[&str],
    ) -> Result<String> {
        let mut child = give_key(&mut command)
            .args(segment_flags(arguments))
            .args(["--port", "0", "--dir"])
            .arg(directory)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let status = wait(&mut child)?;
        let mut output = String::new();
        child.stderr.take().context("its messages")?.read_to_string(&mut output)?;
        match status {
            Some(status) if !status.success() => Ok(output),
            _ => bail!("quoring started: {output}"),
        }
    }

    /// Waits for the next log line that contains `part`. The first call searches from the first
    /// line, since the cores already log before the server reports that it is ready.
    pub fn await_line(&self, part: &str, timeout: Duration) -> Option<String> {
        let (began, log) = (Instant::now(), self.log.lock().ok()?);
        loop {
            let remaining = timeout.checked_sub(began.elapsed())?;
            let line = log.recv_timeout(remaining).ok()?;
            if line.contains(part) {
                return Some(line);
            }
        }
    }

    /// Stops reading the log. After one more line, the server's log writes fail with EPIPE.
    pub fn close_log(&mut self) {
        self.log = Mutex::new(channel().1);
    }

    /// The log output until the server accepted clients, or began waiting for its cluster.
    pub fn said_at_start(&self) -> &str {
        &self.said_at_start
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn client(&self) -> Result<Client> {
        Client::connect(self.address)
    }

    /// kill -9.
    pub fn kill(mut self) -> Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    #[allow(unsafe_code)]
    pub fn signal(&self, signal: i32) {
        // SAFETY: the process is our child and has not been waited for, so the id is its own.
        unsafe { libc::kill(self.child.id() as i32, signal) };
    }

    /// SIGTERM, and waits for an orderly exit.
    pub fn stop(self) -> Result<()> {
        self.signal(libc::SIGTERM);
        self.await_end()
    }

    /// Waits for a stopping server to exit successfully.
    pub fn await_end(mut self) -> Result<()> {
        let status = wait(&mut self.child)?;
        if status.is_some_and(|status| status.success()) {
            return Ok(());
        }
        let output: Vec<String> =
            std::iter::from_fn(|| self.await_line("", EXIT_TIMEOUT)).collect();
        let last = output[output.len().saturating_sub(LAST_LINES)..].join("\n");
        match status {
            Some(status) => bail!("quoring ended with {status}:\n{last}"),
            None => bail!("quoring did not end within {EXIT_TIMEOUT:?}:\n{last}"),
        }
    }

    /// Waits for the server to exit, with any status.
    pub fn await_status(mut self) -> Result<ExitStatus> {
        wait(&mut self.child)?
            .with_context(|| format!("quoring did not end within {EXIT_TIMEOUT:?}"))
    }
}

/// Parallel tests need more connections than the default open file limit allows.
fn raise_files_limit() {
    let limit = getrlimit(Resource::Nofile);
    // The hard limit may be too low for a test, which then fails with its own error.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

/// Flags for small log segments, unless the test sets the size.
fn segment_flags(arguments: &[&str]) -> &'static [&'static str] {
    match arguments.contains(&"--log-segment-bytes") {
        true => &[],
        false => &["--log-segment-bytes", "1048576"],
    }
}

/// Denies io_uring to the command's process, as container seccomp filters do.
pub fn forbid_io_uring(command: &mut Command) {
    forbid(command, libc::SYS_io_uring_setup);
}

/// Installs a seccomp filter that fails one system call of the command's process with EPERM.
#[allow(unsafe_code)]
pub fn forbid(command: &mut Command, call: libc::c_long) {
    let statement = |code: u32, k: u32| libc::sock_filter { code: code as u16, jt: 0, jf: 0, k };
    let is_call = libc::sock_filter {
        jf: 1,
        ..statement(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, call as u32)
    };
    let refused = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
    let mut filter = [
        // The system call number is the first field of `seccomp_data`.
        statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0),
        is_call,
        statement(libc::BPF_RET | libc::BPF_K, refused),
        statement(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ALLOW),
    ];
    let install = move || {
        let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
        // SAFETY: the arguments are as prctl(2) requires, and `program` outlives the second call,
        // which copies it.
        let result = unsafe {
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
                | libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program)
        };
        if result == 0 { Ok(()) } else { Err(std::io::Error::last_os_error()) }
    };
    // SAFETY: between fork and exec only system calls are made, and no memory is allocated.
    unsafe { command.pre_exec(install) };
}

fn address_in(line: &str) -> Result<SocketAddr> {
    let (_, address) = line.split_once("address=").context("no address")?;
    let address = address.split_whitespace().next().unwrap_or_default();
    address.parse().with_context(|| format!("address in: {line}"))
}

/// Waits for a process to exit. `None` if it was killed after `EXIT_TIMEOUT`.
fn wait(child: &mut Child) -> Result<Option<ExitStatus>> {
    let began = Instant::now();
    while began.elapsed() < EXIT_TIMEOUT {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    child.kill()?;
    child.wait()?;
    Ok(None)
}

impl Drop for Server {
    fn drop(&mut self) {
        // Already ended after `kill` and `stop`.
        let _ = self.child.kill();
        let _ = self.child.wait();
        // The cause of a failure that depends on timing is often only in the log.
        if let (true, Ok(log)) = (std::thread::panicking(), self.log.get_mut()) {
            let unread = Vec::from_iter(log.try_iter());
            let last = unread[unread.len().saturating_sub(LAST_LINES)..].join("\n");
            eprintln!("the last log lines of the server at {}:\n{last}", self.address);
        }
    }
}
