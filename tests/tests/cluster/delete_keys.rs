//! Tests `quoring-ctl delete-keys`. Spread leaders are tested in `spread`.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use harness::cases::converse;
use harness::certificates::Authority;
use harness::ports::Port;
use harness::server::ctl_binary;
use harness::site::Site;
use harness::{Client, Cluster};

fn mset(count: usize) -> String {
    (0..count).fold("MSET kept 1".into(), |line, number| format!("{line} old:{number} 1"))
}

fn start(at: SocketAddr, rate: u32) -> Child {
    let line = format!("delete-keys old:* --at {at} --rate {rate}");
    let mut command = Command::new(ctl_binary().unwrap());
    command.args(line.split(' ')).stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap()
}

#[test]
#[ignore = "needs openssl"]
fn delete_keys_over_tls_takes_only_the_matching_keys_of_one_database() {
    let site = Site::new().unwrap();
    let ca = Authority::create().unwrap();
    let port = Port::reserve().unwrap();
    let _server = site.start("data", &ca.server_flags(port.number, "--cores 2").join(" ")).unwrap();
    let (at, connector) = (([127, 0, 0, 1], port.number).into(), ca.connector("client").unwrap());
    let client = &mut Client::connect_with(at, Some(&connector)).unwrap();
    converse(client, "ACL SETUSER u on >p ~old:* %R~* +info +select +scan +unlink => OK");
    converse(client, &format!("SET old:0 1; SELECT 3; {} => OK", mset(2500)));
    client.send_raw(b"*2\r\n$4\r\nINCR\r\n$7\r\nold:\xff\0\n\r\n").unwrap();
    client.read().unwrap();
    let tls = ca.words("--tls --cacert @ca.crt --cert @client.crt --key @client.key").join(" ");
    let flags = format!("--db 3 --user u --password p --at 127.0.0.1:{} {tls}", port.number);
    for (words, succeeds, says, left) in [
        ("", false, "no wildcard", 2502),
        ("kept", false, "no wildcard", 2502),
        ("kept old:*", false, "unexpected argument", 2502),
        ("?*", false, "--yes-delete-all-keys", 2502),
        ("old:* --dry-run", true, r#""old:\xff\x00\n""#, 2502),
        ("* --dry-run", true, "would delete 2502 keys", 2502),
        ("old:*", true, "deleted 2501 keys", 1),
        ("* --yes-delete-all-keys", false, "NOPERM", 1),
    ] {
        let output = site.ctl(&format!("delete-keys {words} {flags}"), succeeds);
        assert!(output.contains(says), "{words}: {output}");
        converse(client, &format!("DBSIZE => {left}"));
    }
    converse(client, "SELECT 0; DBSIZE => 1");
}

#[test]
fn delete_keys_stops_at_ctrl_c_and_outlives_its_node() {
    let mut cluster = Cluster::start(3).unwrap();
    assert_eq!(cluster.ask(&mset(1500)).unwrap().flat(), "OK");
    let size = |cluster: &Cluster| cluster.ask("DBSIZE").unwrap().flat();
    let start_at = |cluster: &Cluster, node: usize, rate| {
        let (before, mut tool) = (size(cluster), start(cluster.addresses()[node], rate));
        while size(cluster) == before && tool.try_wait().unwrap().is_none() {
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        tool
    };
    let leader = cluster.leader().unwrap();
    let tool = start_at(&cluster, (leader + 1) % 3, 5);
    let interrupt = format!("kill -INT {}", tool.id());
    assert!(Command::new("sh").args(["-c", &interrupt]).status().unwrap().success());
    let output = tool.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8(output.stdout).unwrap().contains("run the command again"));

    let tool = start_at(&cluster, leader, 1000);
    cluster.kill(leader).unwrap();
    assert!(tool.wait_with_output().unwrap().status.success());
    assert_eq!(cluster.ask("KEYS [ok]*").unwrap().flat(), "kept");
}
