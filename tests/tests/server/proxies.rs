//! Tests `proxy-protocol-from`. The proxy has the address 127.0.0.2.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use harness::Server;
use harness::cases::converse;
use harness::certificates::Authority;
use harness::issuer::Files;
use harness::ports::Port;
use rustix::net::{AddressFamily, SocketType, bind, connect, socket};

const FLAGS: [&str; 2] = ["--proxy-protocol-from", "127.0.0.2"];
const REMOTE: &[u8] = b"PROXY TCP4 192.0.2.1 127.0.0.1 7 6379\r\n";
const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

fn from_proxy(server: SocketAddr, header: &[u8]) -> TcpStream {
    let fd = socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    bind(&fd, &SocketAddr::from(([127, 0, 0, 2], 0))).unwrap();
    connect(&fd, &server).unwrap();
    let mut stream = TcpStream::from(fd);
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    stream.write_all(header).unwrap();
    stream
}

/// All that the server says before it closes the connection.
fn exchange(mut stream: impl Read + Write, commands: &str) -> String {
    let mut replies = Vec::new();
    // A refused connection may be reset.
    _ = stream.write_all(format!("{commands}\r\nQUIT\r\n").as_bytes());
    _ = stream.read_to_end(&mut replies);
    String::from_utf8(replies).unwrap()
}

#[test]
fn only_a_listed_proxy_names_an_address_and_it_must_do_so() {
    let files = Files::create();
    let server = files.start(&[&FLAGS[..], &["--requirepass", "p"]].concat());
    let ask =
        |header: &[u8]| exchange(from_proxy(server.address(), header), "AUTH p\r\nCLIENT INFO");
    let binary = [SIGNATURE, b"\x21\x11\0\x0c\xc0\0\x02\x02\x7f\0\0\x01\0\x08\x18\xeb"].concat();
    let health_check = [SIGNATURE, b"\x20\0\0\0"].concat();
    for (header, client) in
        [(REMOTE, "192.0.2.1:7 "), (&binary, "192.0.2.2:8 "), (&health_check, "127.0.0.2:")]
    {
        let replies = ask(header);
        assert!(replies.contains(&format!(" addr={client}")), "{replies}");
        assert!(replies.contains(&format!(" laddr={} ", server.address())), "{replies}");
    }
    assert_eq!(files.events("login", 3)[0]["client"], "192.0.2.1:7");
    assert_eq!(ask(b""), "");
    assert!(server.await_line("sent no PROXY header", Duration::from_secs(60)).is_some());

    for header in [REMOTE, &binary] {
        let mut unlisted = server.client().unwrap();
        unlisted.send_raw(header).unwrap();
        assert!(unlisted.read().unwrap().flat().contains("outside proxy-protocol-from"));
        assert!(unlisted.read().is_err());
    }
    let mut direct = server.client().unwrap();
    converse(&mut direct, "AUTH p => OK");
    let refusal = direct.run("CONFIG SET proxy-protocol-from 127.0.0.0/8").unwrap().flat();
    assert!(refusal.contains("includes this client's address"), "{refusal}");
    converse(&mut direct, "CONFIG SET proxy-protocol-from 10.0.0.0/8 => OK");
    assert!(ask(b"").contains(" addr=127.0.0.2:"));
}

#[test]
fn protected_mode_and_login_delays_judge_the_client_and_not_its_proxy() {
    let directory = tempfile::tempdir().unwrap();
    let server =
        Server::start(directory.path(), &[&FLAGS[..], &["--cores", "1"]].concat()).unwrap();
    let ask = |header: &[u8], commands| exchange(from_proxy(server.address(), header), commands);
    let mut refusal = String::new();
    from_proxy(server.address(), REMOTE).read_to_string(&mut refusal).unwrap();
    assert!(refusal.starts_with("-DENIED"), "{refusal}");
    converse(&mut server.client().unwrap(), "CONFIG SET requirepass p => OK");
    let guesses = ["AUTH wrong"; 12].join("\r\n");
    ask(REMOTE, &guesses);
    let delayed_logins = |header| {
        let replies = ask(header, "AUTH p\r\nINFO stats");
        let line = replies.lines().find(|line| line.contains("logins") && line.contains("delayed"));
        line.unwrap().split_once(':').unwrap().1.parse::<u64>().unwrap()
    };
    let other = b"PROXY TCP4 192.0.2.9 127.0.0.1 7 6379\r\n";
    let before = delayed_logins(other);
    assert_eq!([delayed_logins(other), delayed_logins(REMOTE)], [before, before + 1]);
}

#[test]
#[ignore = "needs openssl"]
fn header_precedes_the_tls_handshake() {
    let (ca, port) = (Authority::create().unwrap(), Port::reserve().unwrap());
    let directory = tempfile::tempdir().unwrap();
    let flags = ca.server_flags(port.number, "--cores 2 --proxy-protocol-from 127.0.0.2");
    let flags = Vec::from_iter(flags.iter().map(String::as_str).chain(["--requirepass", "p"]));
    let server = Server::start(directory.path(), &flags).unwrap();
    let address = SocketAddr::from(([127, 0, 0, 1], port.number));
    let mut unlisted = TcpStream::connect(address).unwrap();
    unlisted.write_all(REMOTE).unwrap();
    assert!(server.await_line("outside proxy-protocol-from", Duration::from_secs(60)).is_some());
    let socket = from_proxy(address, REMOTE);
    let stream = ca.connector("client").unwrap().secure(socket, "127.0.0.1").unwrap();
    let replies = exchange(stream, "AUTH p\r\nCLIENT INFO");
    assert!(replies.contains(" addr=192.0.2.1:7 "), "{replies}");
}
