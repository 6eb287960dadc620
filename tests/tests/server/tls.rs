//! Tests client TLS: traffic, refusals, certificate rotation, limits and `quoring-ctl`.

use std::ffi::OsStr;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;
use base::machine::tls::TlsSettings;
use harness::certificates::Authority;
use harness::client::encode;
use harness::ports::Port;
use harness::server::{binary, ctl};
use harness::{Client, Server, Value};
use runtime::limits::SEAL_SLICE_BYTES;
use runtime::tls::client::{Connector, Stream};
use tempfile::TempDir;

const WAIT_MAX: Duration = Duration::from_secs(60);

struct Secured {
    server: Server,
    ca: Authority,
    port: Port,
    _directory: TempDir,
}

impl Secured {
    fn start(more: &str) -> Result<Secured> {
        Secured::start_by(Command::new(binary()?), more)
    }

    fn start_by(command: Command, more: &str) -> Result<Secured> {
        let ca = Authority::create()?;
        let port = Port::reserve()?;
        let directory = tempfile::tempdir()?;
        let flags = ca.server_flags(port.number, &format!("--cores 2 {more}"));
        let server = Server::start_by(command, directory.path(), &strs(&flags))?;
        Ok(Secured { server, ca, port, _directory: directory })
    }

    fn address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.port.number))
    }

    fn client(&self, name: &str) -> Result<Client> {
        Client::connect_with(self.address(), Some(&self.ca.connector(name)?))
    }

    fn ping(&self, connector: &Connector) -> Result<Value> {
        Client::connect_with(self.address(), Some(connector))?.run("PING")
    }

    fn socket(&self) -> Result<TcpStream> {
        let socket = TcpStream::connect(self.address())?;
        socket.set_read_timeout(Some(WAIT_MAX))?;
        Ok(socket)
    }

    /// A session, and the socket under it.
    fn stream(&self) -> Result<(Stream, TcpStream)> {
        let socket = self.socket()?;
        Ok((self.ca.connector("client")?.secure(socket.try_clone()?, "127.0.0.1")?, socket))
    }

    fn logs(&self, part: &str) -> String {
        self.server.await_line(part, WAIT_MAX).unwrap_or_else(|| panic!("not logged: {part}"))
    }
}

fn strs(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}

fn connector(settings: TlsSettings) -> Connector {
    Connector::new(&settings, None, false).unwrap()
}

#[track_caller]
fn assert_has(text: impl ToString, part: &str) {
    assert!(text.to_string().contains(part), "'{part}' is not in: {}", text.to_string());
}

/// The client writes everything before it reads, and sizes lie around those of records and slices.
#[test]
#[ignore = "needs openssl"]
fn values_of_all_sizes_come_back_under_back_pressure() -> Result<()> {
    let text: String = (0..1_200_000).map(|number| number.to_string()).collect();
    let sizes = [1, 4087, 4088, 16_374, 16_375, 245_749, 245_750, text.len(), 0];
    for (io, version) in [("", "TLSv1.3"), ("--io epoll", "TLSv1.3"), ("", "TLSv1.2")] {
        let secured = Secured::start(&format!("{io} --tls-protocols {version}"))?;
        let mut client = secured.client("client")?;
        sizes.iter().try_for_each(|size| client.send(&["ECHO", &text[..*size]]))?;
        assert_eq!(secured.client("client")?.run("SET a 1")?, Value::ok());
        for size in sizes {
            assert!(client.read()? == Value::bulk(&text[..size]), "{size}");
        }
        for size in sizes {
            client.send(&["ECHO", &text[..size]])?;
            assert!(client.read()? == Value::bulk(&text[..size]), "{size}");
        }
        assert_eq!(client.run("CONFIG GET port")?.flat(), "port 0");
        // The client disconnects mid-reply.
        client.send(&["ECHO", &text])?;
        drop(client);
        secured.client("client")?.await_reply("INFO clients", "connected_clients:1\r")?;
        secured.server.stop()?;
    }
    Ok(())
}

/// No other event wakes the core after the last slice.
#[test]
#[ignore = "needs openssl"]
fn a_reply_made_during_a_long_send_follows_it() -> Result<()> {
    let secured = Secured::start("--cores 1 --durability none")?;
    let (mut stream, _) = secured.stream()?;
    let size = 40 * SEAL_SLICE_BYTES;
    stream.write_all(&encode(&["ECHO", &"x".repeat(size)]))?;
    stream.read_exact(&mut [0])?;
    stream.write_all(b"QUIT\r\n")?;
    assert!(std::io::read_to_string(stream)?.ends_with("x\r\n+OK\r\n"));
    Ok(())
}

/// Without `close_notify`, reading to the end fails.
#[test]
#[ignore = "needs openssl"]
fn every_end_of_a_session_is_announced() -> Result<()> {
    let secured = Secured::start("")?;
    let (mut stream, _) = secured.stream()?;
    stream.write_all(b"SET a 1\r\nQUIT\r\n")?;
    assert_eq!(std::io::read_to_string(stream)?, "+OK\r\n+OK\r\n");

    let (mut stream, socket) = secured.stream()?;
    stream.write_all(b"INCR a\r\n")?;
    socket.shutdown(Shutdown::Write)?;
    assert_eq!(std::io::read_to_string(stream)?, ":2\r\n");

    let mut observer = secured.client("client")?;
    for is_damaged in [false, true] {
        let (mut stream, mut socket) = secured.stream()?;
        stream.write_all(b"BLPOP list 0\r\n")?;
        observer.await_reply("INFO clients", "blocked_clients:1")?;
        if is_damaged {
            socket.write_all(&[&[0x17, 3, 3, 0, 32][..], &[0; 32]].concat())?;
            assert_has(stream.read(&mut [0]).unwrap_err(), "BadRecordMac");
        }
        drop(stream);
        observer.await_reply("INFO clients", "connected_clients:1\r")?;
    }
    Ok(())
}

#[test]
#[ignore = "needs openssl"]
fn clients_at_the_wrong_port_are_told() -> Result<()> {
    let plain = Port::reserve()?;
    let secured = Secured::start(&format!("--port {}", plain.number))?;
    assert_eq!(secured.server.client()?.run("SET a 1")?, Value::ok());
    assert_eq!(secured.client("client")?.run("GET a")?, Value::bulk("1"));
    assert_has(Client::connect(secured.address())?.run("GET a")?.flat(), "This port speaks TLS");
    let connector = secured.ca.connector("client")?;
    let refused = Client::connect_with(secured.server.address(), Some(&connector))?.run("PING");
    assert_has(refused.unwrap_err(), "the server does not speak TLS here");
    secured.logs("speaks TLS at a plain port");
    Ok(())
}

#[test]
#[ignore = "needs openssl"]
fn refused_certificates_are_explained_with_a_command_that_works() -> Result<()> {
    let secured = Secured::start("")?;
    let ca = &secured.ca;
    ca.issue("servers", "-addext extendedKeyUsage=serverAuth")?;
    ca.issue_expired("old")?;
    ca.issue("NAME", "")?;
    ca.openssl("x509 -in NAME.crt -key NAME.key -out NAME.crt")?;
    let mut line = String::new();
    for (name, cause) in [
        ("", "shows no certificate"),
        ("NAME", "not signed by a trusted CA"),
        ("ca", "CA:TRUE"),
        ("servers", "extendedKeyUsage"),
        ("old", "has expired"),
    ] {
        assert!(secured.client(name)?.run("PING").is_err(), "{name}");
        line = secured.logs(cause);
    }
    ca.openssl(line.split('`').nth(1).unwrap().strip_prefix("openssl").unwrap())?;
    let mut client = secured.client("NAME")?;
    assert_has(client.run("INFO tls")?.flat(), "tls_handshakes_refused:5");
    for (mode, admits_old) in [("optional", false), ("no", true)] {
        assert_eq!(client.run(&format!("CONFIG SET tls-auth-clients {mode}"))?, Value::ok());
        secured.client("")?.run("PING")?;
        assert_eq!(secured.client("old")?.run("PING").is_ok(), admits_old);
    }
    Ok(())
}

#[test]
#[ignore = "needs openssl"]
fn a_certificate_logs_its_user_in() -> Result<()> {
    let secured = Secured::start("--requirepass word")?;
    let (mut admin, tls) = (secured.client("server")?, secured.ca.connector("client")?);
    admin.run("AUTH word")?;
    for (field, rules, user) in [
        ("off", "client on", "NOAUTH"),
        ("CN", "client on", "client"),
        ("CN", "client off", "NOAUTH"),
        ("URI", "c on", "NOAUTH"),
        ("URI", "spiffe://a/d on", "spiffe://a/d"),
        ("URI", "spiffe://a/b on", "spiffe://a/b"),
    ] {
        assert_eq!(admin.run(&format!("CONFIG SET tls-auth-clients-user {field}"))?, Value::ok());
        assert_eq!(admin.run(&format!("ACL SETUSER {rules} +@all"))?, Value::ok());
        // The second session is a resumed one.
        for _ in 0..2 {
            let mut client = Client::connect_with(secured.address(), Some(&tls))?;
            assert_has(client.run("ACL WHOAMI")?.flat(), user);
        }
    }
    assert_has(admin.run("ACL LOG")?.flat(), "tls-cert");
    Ok(())
}

#[test]
#[ignore = "needs openssl"]
fn unusable_files_and_settings_refuse_the_start() -> Result<()> {
    let ca = Authority::create()?;
    let port = Port::reserve()?;
    let directory = tempfile::tempdir()?;
    ca.openssl("x509 -in server.crt -outform DER -out der")?;
    ca.openssl("pkey -in server.key -aes256 -passout pass:word -out sealed")?;
    ca.openssl("ec -in server.key -aes256 -passout pass:word -out legacy")?;
    ca.openssl("genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-224 -out small")?;
    std::fs::write(ca.path("short"), &std::fs::read(ca.path("server.crt"))?[..200])?;
    for (flags, cause) in [
        ("--tls-cert-file=", "needs tls-cert-file"),
        ("--tls-cert-file @none", "cannot read"),
        ("--tls-cert-file @", "not a regular file"),
        ("--tls-cert-file @der", "no certificate in PEM form"),
        ("--tls-cert-file @short", "cut short"),
        ("--tls-key-file @client.key", "not that of the first certificate"),
        ("--tls-key-file @server.crt", "no whole private key"),
        ("--tls-key-file @sealed --tls-key-file-pass other", "missing or wrong"),
        ("--tls-key-file @legacy --tls-key-file-pass word", "openssl pkcs8"),
        ("--tls-key-file @small", "openssl genpkey"),
        ("--tls-ca-cert-file=", "need a CA"),
        ("--tls-ca-cert-file= --tls-ca-cert-dir @", "openssl rehash"),
        ("--tls-protocols TLSv1.1", "must name TLSv1.2"),
        ("--tls-ciphers AES128-SHA256", "must allow one of"),
        (&format!("--port {}", port.number), "must differ"),
    ] {
        let flags = ca.server_flags(port.number, flags);
        assert_has(Server::refuses(directory.path(), &strs(&flags))?, cause);
    }
    Ok(())
}

#[test]
#[ignore = "needs openssl"]
fn keys_and_certificates_are_read_in_their_usual_forms() -> Result<()> {
    let secured = Secured::start("--slowlog-log-slower-than 0")?;
    let (ca, mut client) = (&secured.ca, secured.client("client")?);
    ca.openssl("pkey -in server.key -aes256 -passout pass:sesame -out aes")?;
    ca.openssl("pkey -in server.key -des3 -passout pass:sesame -out des")?;
    ca.openssl("ec -in server.key -out sec1")?;
    ca.openssl("rehash .")?;
    let read = |file| std::fs::read_to_string(ca.path(file)).unwrap();
    let joined = format!("\u{feff}{}{}", read("server.key").trim(), read("server.crt"));
    std::fs::write(ca.path("joined"), joined.replace('\n', " \r\n  "))?;
    assert_eq!(client.run(&format!("CONFIG SET tls-ca-cert-dir {}", ca.path("")))?, Value::ok());
    assert_eq!(client.run("CONFIG SET tls-ca-cert-file ")?, Value::ok());
    for key in ["@aes tls-key-file-pass sesame", "@des", "@sec1", "@joined tls-cert-file @joined"] {
        client.send(&strs(&ca.words(&format!("CONFIG SET tls-key-file {key}"))))?;
        assert_eq!(client.read()?, Value::ok(), "{key}");
        secured.client("client")?.run("PING")?;
    }
    assert!(!client.run("SLOWLOG GET -1")?.flat().contains("sesame"));
    Ok(())
}

#[test]
#[ignore = "needs openssl"]
fn certificates_are_replaced_whole_or_not_at_all() -> Result<()> {
    let (secured, next) = (Secured::start("")?, Authority::create()?);
    let mut client = secured.client("client")?;
    let mut set = |settings: &str| {
        client.send(&strs(&next.words(&format!("CONFIG SET {settings}")))).unwrap();
        client.read().unwrap().flat()
    };
    let (old, new) = (secured.ca.connector("client")?, next.connector("client")?);
    let admits = || [&old, &new].map(|connector| secured.ping(connector).is_ok());
    next.issue_expired("old")?;
    for files in ["@server.crt", "@old.crt tls-key-file @old.key"] {
        assert_eq!(
            set(&format!("tls-cert-file {files} timeout 77")),
            "ERR CONFIG SET failed (possibly related to argument 'tls-cert-file') - Unable to \
             update TLS configuration. Check server logs."
        );
        assert_eq!(admits(), [true, false]);
    }
    let all = "tls-cert-file @server.crt tls-key-file @server.key tls-ca-cert-file @ca.crt";
    assert_eq!(set(&format!("{all} tls-auto-reload-interval 1")), "OK");
    assert_eq!(admits(), [false, true]);

    secured.logs("configuration reloaded");
    let put_back = |file| std::fs::rename(secured.ca.path(file), next.path(file));
    put_back("server.crt")?;
    secured.logs("TLS reload failed");
    assert_eq!(admits(), [false, true]);
    put_back("ca.crt").and_then(|()| put_back("server.key"))?;
    secured.logs("configuration reloaded");
    assert_eq!(admits(), [true, false]);
    assert_eq!(client.run("CONFIG GET timeout")?.flat(), "timeout 0");
    Ok(())
}

/// Open connections are assigned to cores round-robin.
#[test]
#[ignore = "needs openssl"]
fn sessions_resume_at_any_core() -> Result<()> {
    let secured = Secured::start("")?;
    let (mut observer, mut clients) = (secured.client("client")?, Vec::new());
    for (version, caching, resumed) in [("3", "yes", 3), ("2", "yes", 6), ("3", "no", 6)] {
        observer.run(&format!("CONFIG SET tls-session-caching {caching}"))?;
        let protocols = format!("TLSv1.{version}");
        let tls = connector(TlsSettings { protocols, ..secured.ca.client_settings("client") });
        for _ in 0..4 {
            let mut client = Client::connect_with(secured.address(), Some(&tls))?;
            client.run("PING")?;
            clients.push(client);
        }
        assert_has(observer.run("INFO")?.flat(), &format!("tls_handshakes_resumed:{resumed}\r"));
    }
    Ok(())
}

#[test]
#[ignore = "needs openssl"]
fn excluded_versions_and_ciphers_are_refused() -> Result<()> {
    let (allowed, other) = ("TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384");
    let secured = Secured::start(&format!("--tls-protocols TLSv1.3 --tls-ciphersuites {allowed}"))?;
    for (version, suite, works) in [("", allowed, true), ("", other, false), ("TLSv1.2", "", false)]
    {
        let mut settings = secured.ca.client_settings("client");
        settings.protocols = version.into();
        settings.ciphersuites = suite.into();
        assert_eq!(secured.ping(&connector(settings)).is_ok(), works, "{version} {suite}");
    }
    secured.logs("no version or cipher in common");
    assert_eq!(secured.client("client")?.run("CONFIG SET tls-groups P-384")?, Value::ok());
    for (groups, works) in [("X25519:P-384", true), ("X25519:P-256", false)] {
        let settings =
            TlsSettings { groups: groups.into(), ..secured.ca.client_settings("client") };
        assert_eq!(secured.ping(&connector(settings)).is_ok(), works, "{groups}");
    }
    Ok(())
}

/// Whether the server has neither written to nor closed a socket that does not block.
fn is_silent(socket: &TcpStream) -> bool {
    socket.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

#[test]
#[ignore = "needs openssl"]
fn unfinished_handshakes_are_bounded_in_number_size_and_time() -> Result<()> {
    let mut limited = Command::new("sh");
    limited.args(["-c", r#"ulimit -n 400 && exec "$0" "$@""#]).arg(binary()?);
    let secured = Secured::start_by(limited, "--tls-handshake-timeout-ms 600000")?;
    let silent: Vec<_> = (0..450).map(|_| secured.socket()).collect::<Result<_>>()?;
    silent.iter().try_for_each(|socket| socket.set_nonblocking(true))?;
    // A quarter of the descriptors stays. Connections that are still on their way to a core could
    // overtake the client, and make it the oldest.
    let deadline = Instant::now() + WAIT_MAX;
    while silent.iter().filter(|socket| is_silent(socket)).count() > 100 {
        assert!(Instant::now() < deadline, "too many handshakes stay");
        std::thread::sleep(Duration::from_millis(5));
    }
    secured.logs("too many pending TLS handshakes");
    let mut client = secured.client("client")?;
    assert_has(client.run("INFO clients")?.flat(), "connected_clients:1\r");
    drop(silent);

    // A hello of 65,000 bytes, in records of 100 bytes.
    let hello = [&[1, 0, 0xFD, 0xE8][..], &[0; 64_896]].concat();
    let records = hello.chunks(100).flat_map(|part| [&[0x16, 3, 1, 0, 100], part].concat());
    let mut long = secured.socket()?;
    long.write_all(&records.collect::<Vec<u8>>())?;
    long.read_to_end(&mut Vec::new())?;

    assert_eq!(client.run("CONFIG SET tls-handshake-timeout-ms 50")?, Value::ok());
    let mut slow = secured.socket()?;
    slow.read_to_end(&mut Vec::new())?;
    Ok(())
}

#[test]
#[ignore = "needs openssl"]
fn ctl_speaks_tls_to_a_server_with_a_redis_conf() -> Result<()> {
    let mut file = tempfile::NamedTempFile::new()?;
    file.write_all(
        b"port 0\ntls-port 1\ntls-protocols \"TLSv1.2 TLSv1.3\"\ntls-client-cert-file a\n",
    )?;
    let secured = Secured::start(&format!("--config {}", file.path().display()))?;
    assert_has(secured.server.said_at_start(), "nodes show tls-cert-file to each other");
    let run = |line: &str| {
        let words = secured.ca.words(&format!("{line} --at {}", secured.address()));
        ctl(&words.iter().map(OsStr::new).collect::<Vec<_>>()).unwrap()
    };
    let own = "--cert @client.crt --key @client.key";
    let mut client = secured.client("client")?;
    client.run("SETRANGE a 999999 x")?;
    for action in ["export @dump.rdb", "status", "import @dump.rdb"] {
        let (is_well, said) = run(&format!("{action} --tls --cacert @ca.crt {own}"));
        assert!(is_well, "{said}");
        assert_eq!(client.run("DEL a")?, Value::Integer((action != "status").into()));
    }
    assert!(run(&format!("ready --insecure {own}")).0);
    for (flags, cause) in [
        ("", "This port speaks TLS"),
        ("--tls", "not signed by a trusted CA"),
        ("--cacert @ca.crt", "give --cert and --key"),
        ("--cacert @ca.crt --sni other", "has no subjectAltName other"),
    ] {
        assert_has(run(&format!("ready {flags}")).1, cause);
    }
    Ok(())
}

#[test]
#[ignore = "needs openssl"]
fn version_1_certificate_is_logged_with_cause_and_remedy() -> Result<()> {
    let secured = Secured::start("")?;
    let old = "req -x509 -CA ca.crt -CAkey ca.key -key client.key -subj /CN=old -out client.crt";
    // The option exists since OpenSSL 3.2. Before, a certificate without extensions has version 1.
    let issue = |option| secured.ca.openssl(&format!("{old} -config /dev/null {option}"));
    issue("-x509v1").or_else(|_| issue(""))?;
    assert!(secured.client("client")?.run("PING").is_err());
    assert_has(secured.logs("X.509 version 1"), "issue another with `openssl");
    Ok(())
}

#[test]
#[ignore = "needs openssl"]
fn plain_and_encrypted_clients_move_to_their_keys_within_a_pipeline() -> Result<()> {
    for io in ["", "--io epoll"] {
        let plain = Port::reserve()?;
        let secured =
            Secured::start(&format!("{io} --port {} --client-move-threshold 10", plain.number))?;
        for mut client in [secured.client("client")?, secured.server.client()?] {
            client.run("CONFIG RESETSTAT")?;
            let id = client.run("CLIENT ID")?.flat();
            // The tags belong to different cores.
            for key in ["{a}1", "{b}1", "{a}2", "{b}2"].map(|key| format!("{key}:{id}")) {
                for batch in 0..10 {
                    (0..50).try_for_each(|_| client.send(&["INCR", &key]))?;
                    for count in 1..=50 {
                        assert_eq!(client.read()?.flat(), (50 * batch + count).to_string());
                    }
                }
            }
            assert_eq!(client.run("CLIENT ID")?.flat(), id);
            let info = client.run("INFO stats")?.flat();
            assert!(
                [3, 4].iter().any(|it| info.contains(&format!("moved_clients:{it}"))),
                "{info}"
            );
        }
    }
    Ok(())
}
