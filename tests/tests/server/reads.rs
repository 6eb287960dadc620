//! Tests that reads which could exhaust memory or CPU are refused or fast, and block no client.

use harness::cases::{check, everywhere, with_cores};
use harness::{Client, Value};

/// Element size in bytes.
const LONG: usize = 100_000;

/// Each short command asks for a 10 GB reply.
#[test]
fn a_reply_that_would_take_all_memory_is_refused() {
    everywhere(|address| {
        let mut client = Client::connect(address).unwrap();
        let value = "v".repeat(LONG);
        for set in ["SET s", "HSET h f", "RPUSH l"] {
            client.run(&format!("{set} {value}")).unwrap();
        }
        for read in [
            format!("MGET{}", " s".repeat(LONG)),
            format!("HRANDFIELD h -{LONG} WITHVALUES"),
            format!("SORT l BY none{}", " GET #".repeat(LONG)),
        ] {
            let reply = client.run(&read).unwrap();
            let is_refused =
                matches!(&reply, Value::Error(why) if why.starts_with("ERR a reply has "));
            assert!(is_refused, "{}", &read[..20]);
        }
        check(&mut client, "GET s", Value::bulk(&value));
    });
}

/// A matcher that tried every start position would compare 2.5 * 10^11 bytes, and so give no
/// reply for minutes. A linear one compares some millions.
#[test]
fn long_patterns_are_quick() {
    const KEY_BYTES: usize = 1_000_000;
    // Not in a cluster: on a busy machine, a leader could lose its lease during such a turn.
    with_cores(&[], |server| {
        let mut client = server.client().unwrap();
        let reply = client.run(&format!("SET {} 1", "a".repeat(KEY_BYTES))).unwrap();
        assert_eq!(reply, Value::ok());
        for end in ["b", "b*"] {
            let reply = client.run(&format!("KEYS *{}{end}", "a".repeat(KEY_BYTES / 2))).unwrap();
            assert!(reply == Value::Array(Vec::new()), "{end}: {:.200}", reply.flat());
        }
    });
}
