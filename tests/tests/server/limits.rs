//! Tests resource limits: failing thread creation, and `maxclients`.

use std::net::SocketAddr;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use harness::cases::check;
use harness::cluster::STEADY_MS;
use harness::server::binary;
use harness::{Client, Cluster, Server, Value};
use tempfile::TempDir;

const WAIT_MAX: Duration = Duration::from_secs(60);

/// Runs the binary as an ordinary user, since root is exempt from the thread limit.
struct User {
    id: Option<u32>,
    program: PathBuf,
    _folder: TempDir,
}

impl User {
    fn with_a_limit() -> User {
        let folder = tempfile::tempdir().unwrap();
        let id = rustix::process::getuid().is_root().then_some(54_321);
        let program = folder.path().join("quoring");
        // Other users may lack access to the build directory.
        let copied = Command::new("cp").arg(binary().unwrap()).arg(&program).status().unwrap();
        assert!(copied.success());
        let user = User { id, program, _folder: folder };
        user.give(user._folder.path());
        let forks = ["--nproc=1:1", "sh", "-c", "true & wait $!"];
        let forked = user.command("prlimit").args(forks).output().unwrap().status.success();
        assert!(!forked, "this machine does not enforce a thread limit");
        user
    }

    fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        if let Some(id) = self.id {
            command.uid(id).gid(id);
        }
        command
    }

    fn give(&self, directory: &Path) {
        chown(directory, self.id, self.id).unwrap();
    }

    fn start(&self, directory: &Path, cores: &str) -> Server {
        Server::start_by(self.command(&self.program), directory, &["--cores", cores]).unwrap()
    }

    /// Makes thread creation fail for the server, including its kernel workers.
    fn refuse_threads(&self, server: &Server) {
        let process = server.id().to_string();
        let mut limit = self.command("prlimit");
        assert!(limit.args(["--nproc=1:1", "--pid", &process]).status().unwrap().success());
    }
}

fn write(address: SocketAddr) {
    let mut client = Client::connect(address).unwrap();
    let value = "x".repeat(1000);
    for n in 0..50 {
        check(&mut client, &format!("SET key:{n} {value}"), Value::ok());
    }
}

#[test]
#[ignore = "needs prlimit and an enforced thread limit"]
fn writes_go_on_where_no_thread_is_to_be_had() {
    let user = User::with_a_limit();
    for cores in ["1", "2"] {
        let directory = tempfile::tempdir().unwrap();
        user.give(directory.path());
        let server = user.start(directory.path(), cores);
        user.refuse_threads(&server);
        write(server.address());
        server.kill().unwrap();
        let server = user.start(directory.path(), cores);
        check(&mut server.client().unwrap(), "DBSIZE", Value::Integer(50));
        server.stop().unwrap();
    }
    let mut cluster = Cluster::prepare(3, &["--election-timeout-ms", STEADY_MS]).unwrap();
    for place in 0..3 {
        user.give(cluster.directory(place));
        cluster.launch_node(place, user.command(&user.program)).unwrap();
    }
    cluster.await_ready().unwrap();
    cluster.leader().unwrap();
    cluster.servers.iter().flatten().for_each(|server| user.refuse_threads(server));
    write(cluster.addresses()[0]);
    cluster.await_equal().unwrap();
}

/// Each node counts only its own clients, whichever is the leader.
#[test]
fn so_many_clients_are_served_at_each_node() {
    const CLIENTS: usize = 20;
    let more = ["--maxclients", &CLIENTS.to_string(), "--election-timeout-ms", "4000"];
    let cluster = Cluster::start_with(3, &more).unwrap();
    let leader = cluster.leader().unwrap();
    let set = |address| {
        let mut client = Client::connect(address).ok()?;
        (client.run("SET key value").ok()? == Value::ok()).then_some(client)
    };
    let mut served = Vec::new();
    for place in [(leader + 1) % 3, (leader + 2) % 3, leader] {
        let address = cluster.servers[place].as_ref().unwrap().address();
        let (began, before) = (Instant::now(), served.len());
        while served.len() < before + CLIENTS {
            // Clients that just left may still be counted.
            assert!(began.elapsed() < WAIT_MAX, "{} at one node", served.len() - before);
            served.extend(set(address));
        }
        let beyond: Vec<Client> = (0..CLIENTS).filter_map(|_| set(address)).collect();
        assert!(beyond.is_empty(), "{} more than {CLIENTS}", beyond.len());
    }
    for client in &mut served {
        check(client, "GET key", Value::bulk("value"));
    }
}
