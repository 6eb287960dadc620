//! Tests HOTKEYS, COMMANDLOG, client filters and BGSAVE CANCEL. `k` and `x` are on different cores.

use harness::Client;
use harness::cases::{converse, everywhere, with_cores};
use harness::client::encode;

use crate::blocking::run_all;

#[test]
fn hotkeys_and_commandlog_count_each_route_once() {
    everywhere(|address| {
        let client = &mut Client::connect(address).unwrap();
        converse(client, "HOTKEYS START METRICS 1 NET => OK; MSET k 1 x 22; MGET k x; GET x");
        converse(client, "MULTI; GET k; GET x; EXEC; EVAL return(redis.call('GET','x')) 1 x");
        converse(client, "HOTKEYS STOP => OK; GET k");
        // Requests and replies: MSET 43 + 5, MGET 28 + 19, GET 20 + 7 or 8, EVAL 64 + 8.
        let hot = run_all(client, "HOTKEYS GET");
        assert!(hot.ends_with("total-net-bytes 250 by-net-bytes x 175 k 74"), "{hot}");

        converse(client, "COMMANDLOG RESET large-request => OK; COMMANDLOG RESET large-reply");
        let set = encode(&["MSET", "k", &"v".repeat(1 << 20), "x", &"v".repeat(1 << 20)]);
        client.send_raw(&set).unwrap();
        client.read().unwrap();
        converse(client, "GET k; GET x; MGET k x; MULTI; GET k; EXEC; STRLEN k");
        converse(client, "EVAL return(redis.call('GET','x')) 1 x");
        converse(client, "COMMANDLOG LEN large-request => 1; COMMANDLOG LEN large-reply => 5");
        assert!(
            run_all(client, "COMMANDLOG GET 1 large-request")
                .contains(&format!(" {} MSET k", set.len()))
        );
        assert!(run_all(client, "COMMANDLOG GET -1 large-reply").contains(" 1048588 GET x"));
    });
}

#[test]
fn client_filters_combine() {
    with_cores(&[], |server| {
        let [mut admin, mut one, mut other] = [(); 3].map(|()| server.client().unwrap());
        converse(&mut one, "CLIENT SETNAME one; SELECT 1; CLIENT SETINFO lib-name l");
        converse(&mut other, "CLIENT SETINFO lib-name l; MULTI");
        for (filter, count) in [
            ("NAME one", 1),
            ("LIB-NAME l", 2),
            ("LIB-NAME l NOT-DB 1 FLAGS x", 1),
            ("DB 1 FLAGS x", 0),
            ("IDLE 999", 0),
        ] {
            assert_eq!(
                run_all(&mut admin, &format!("CLIENT LIST {filter}")).lines().count(),
                count,
                "{filter}"
            );
        }
        converse(&mut admin, "CLIENT KILL LIB-NAME l NOT-NAME one => 1");
        assert!(other.read().is_err());
        converse(&mut one, "ACL SETUSER u on nopass +get; AUTH u x => OK");
        assert!(run_all(&mut one, "CLIENT MAINT_NOTIFICATIONS ON").contains("unknown subcommand"));
        assert_eq!(run_all(&mut admin, "ACL LOG"), "");
    });
}

#[test]
fn cancelled_bgsave_is_no_failure() {
    with_cores(&["--enable-debug-command", "yes"], |server| {
        let client = &mut server.client().unwrap();
        converse(
            client,
            "DEBUG POPULATE 100000 => OK; CONFIG SET checkpoint-bytes-per-second 1 => OK; BGSAVE; PING",
        );
        converse(client, "BGSAVE CANCEL => Background saving cancelled");
        client.await_reply("INFO persistence", "rdb_bgsave_in_progress:0").unwrap();
        assert!(
            run_all(client, "INFO persistence").contains("rdb_saves:0\r\ncheckpoints_failed:0")
        );
        converse(client, "CONFIG SET checkpoint-bytes-per-second 0; SAVE => OK");
    });
}

#[test]
fn info_shows_whether_hotkeys_is_tracking() {
    with_cores(&[], |server| {
        let client = &mut server.client().unwrap();
        for (order, active) in [("START METRICS 1 NET", "1"), ("STOP", "0"), ("RESET", "")] {
            converse(client, &format!("HOTKEYS {order} => OK"));
            let info = run_all(client, "INFO hotkeys");
            let shown = info.split_once("hotkeys-tracking-active:").map_or("", |it| &it.1[..1]);
            assert!(info.contains("# Hotkeys") && shown == active, "{info}");
        }
    });
}
