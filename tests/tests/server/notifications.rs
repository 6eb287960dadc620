//! Tests keyspace notifications, CLIENT TRACKING and MONITOR at any core and node. The messages are
//! those of Redis 8.8.

use std::net::SocketAddr;

use base::limits::{MONITORED_BYTES_MAX, TRACKING_PREFIXES_MAX};
use harness::Client;
use harness::cases::{converse, everywhere, hear, with_cores};

fn clients<const N: usize>(address: SocketAddr) -> [Client; N] {
    std::array::from_fn(|_| Client::connect(address).unwrap())
}

#[test]
fn listeners_hear_the_same_at_every_core_and_node() {
    everywhere(|address| {
        events_follow_their_commands(address);
        events_name_their_fields_and_members(address);
        reads_are_invalidated_once(address);
        options_choose_the_keys(address);
        invalidations_are_redirected(address);
        monitor_shows_commands_in_order(address);
    });
}

fn events_follow_their_commands(address: SocketAddr) {
    let [subscriber, writer] = &mut clients(address);
    converse(writer, "CONFIG SET notify-keyspace-events KAnmoc => OK; SELECT 3");
    converse(subscriber, "PSUBSCRIBE *:k");
    for (commands, events) in [
        ("GET k; SET k v PX 1", "keymiss new set expire expired"),
        ("RPUSH k a; LMOVE k k LEFT RIGHT; LPOP k", "new rpush rpush lpop lpop del"),
        ("SADD k a; SADD k a; SET k 1; UNLINK k", "new sadd overwritten type_changed set del"),
        ("HSET k f v; HPEXPIRE k 1 FIELDS 1 f", "new hset hexpire hexpired del"),
        ("ZADD k INCR 1 a; RENAME k a; RENAME a k", "new zincr rename_from new rename_to"),
        ("MULTI; DEL k; XADD k MAXLEN 0 * f v; EXEC", "del new xadd xtrim"),
        ("XGROUP CREATE k g $", "xgroup-create"),
        ("XREADGROUP GROUP g c STREAMS k >; EXPIRE k 0", "xgroup-createconsumer del"),
    ] {
        converse(writer, commands);
        for event in events.split(' ') {
            hear(subscriber, &format!("pmessage *:k __keyspace@3__:k {event}"));
        }
    }
    assert_eq!(writer.run("CONFIG SET notify-keyspace-events ").unwrap().flat(), "OK");
}

fn events_name_their_fields_and_members(address: SocketAddr) {
    let [subscriber, writer] = &mut clients(address);
    converse(writer, "CONFIG SET notify-keyspace-events hsS => OK; SELECT 4");
    converse(subscriber, "PSUBSCRIBE __sub*");
    for (commands, messages) in [
        ("HSET k a 1 bb 2 c 3 d 4; HINCRBY k a 1", "hset|1:a,2:bb,1:c,1:d hincrby|1:a"),
        ("HDEL k none d d; HGETDEL k FIELDS 2 none c", "hdel|1:d hdel|1:c"),
        ("HEXPIRE k 900 FIELDS 1 bb; HEXPIRE k 900 FIELDS 2 bb a NX", "hexpire|2:bb hexpire|1:a"),
        ("HSET k bb 3; HGETEX k FIELDS 2 bb a PERSIST", "hset|2:bb hpersist|1:a"),
        ("HSETEX k FIELDS 2 bb 1 a 1 PX 1", "hset|2:bb,1:a hexpire|2:bb,1:a hexpired|1:a,2:bb"),
        ("SADD k a b; SADDEX k EX 900 MEMBERS 2 a c", "sadd|1:a,1:c sexpire|1:a,1:c"),
        ("SPERSIST k MEMBERS 2 b c; SEXPIRE k 0 MEMBERS 1 b", "spersist|1:c srem|1:b"),
        ("SREM k c; SPEXPIRE k 1 MEMBERS 1 a", "sexpire|1:a sexpired|1:a"),
    ] {
        converse(writer, commands);
        for message in messages.split(' ') {
            hear(subscriber, &format!("pmessage __sub* __subkeyspace@4__:k {message}"));
        }
    }
    converse(writer, "CONFIG SET notify-keyspace-events hTIV => OK");
    // At a follower, a subscriber keeps its classes until its next subscription.
    converse(subscriber, "PSUBSCRIBE __sub*");
    converse(writer, "HSET key f 1 g 2");
    for message in [
        "event@4__:hset 3:key|1:f,1:g",
        "spaceitem@4__:key\nf hset",
        "spaceitem@4__:key\ng hset",
        "spaceevent@4__:hset|key 1:f,1:g",
    ] {
        hear(subscriber, &format!("pmessage __sub* __subkey{message}"));
    }
    assert_eq!(writer.run("CONFIG SET notify-keyspace-events ").unwrap().flat(), "OK");
}

#[test]
fn event_streams_name_fields_only_with_a_class_of_subkeys() {
    with_cores(&["--shards", "2", "--event-stream-classes", "h"], |server| {
        let client = &mut server.client().unwrap();
        converse(client, "HSET k f 1; CONFIG SET event-stream-classes hKT => OK");
        converse(client, "CONFIG GET event-stream-classes => event-stream-classes hS");
        converse(client, "HSETEX k PX 1 FIELDS 2 f 1 gg 2");
        client.await_reply("EXISTS k", "0").unwrap();
        let streams = client.run("EVENTSTREAMS").unwrap().flat();
        let ranges = streams.split(' ').map(|it| client.run(&format!("XRANGE {it} - +")).unwrap());
        let entries = Vec::from_iter(ranges.map(|it| it.flat())).join(" ");
        let words = entries.split_whitespace().filter(|word| !word.contains('-'));
        let named =
            ["hset", "hexpire", "hexpired"].map(|it| format!(" event {it} key k subkeys 1:f,2:gg"));
        assert_eq!(Vec::from_iter(words).join(" "), format!("event hset key k{}", named.concat()));
    });
}

fn reads_are_invalidated_once(address: SocketAddr) {
    let [reader, writer] = &mut clients(address);
    converse(reader, "CLIENT TRACKING ON => OK; MGET a b; HELLO 3");
    for key in ["a", "b"] {
        converse(writer, &format!("SET {key} 1; SET {key} 2"));
        hear(reader, &format!("invalidate {key}"));
    }
    converse(reader, "MULTI; SET a 3 PX 1; GET a; EXEC => OK 3");
    hear(reader, "invalidate a");
    for command in ["FLUSHALL", "SWAPDB 0 1"] {
        converse(writer, command);
        hear(reader, "invalidate nil");
    }
    converse(reader, "GET a => nil; RESET => RESET; HELLO 3; SET a 1; CLIENT GETREDIR => -1");
}

fn options_choose_the_keys(address: SocketAddr) {
    for before in [
        "OPTIN; GET {t}a; CLIENT CACHING YES; MULTI; GET {t}b; EXEC; GET {t}a",
        "OPTOUT; CLIENT CACHING NO; GET {t}a; CLIENT CACHING NO; ECHO x; GET {t}b",
        "NOLOOP; MGET {t}a {t}b; SET {t}a 0",
        "BCAST PREFIX {t}b PREFIX c NOLOOP; SET c 0",
    ] {
        let [reader, writer] = &mut clients(address);
        converse(reader, &format!("HELLO 3; CLIENT TRACKING ON {before}"));
        converse(writer, "MSET {t}a 1 {t}b 1");
        hear(reader, "invalidate {t}b");
        converse(reader, "PING => PONG");
    }
}

fn invalidations_are_redirected(address: SocketAddr) {
    let [reader, target] = &mut clients(address);
    let id = target.run("CLIENT ID").unwrap().flat();
    let absent = "ERR The client ID you want redirect to does not exist";
    converse(reader, &format!("HELLO 3; CLIENT TRACKING ON REDIRECT 99999 => {absent}"));
    converse(reader, &format!("CLIENT TRACKING ON REDIRECT {id} => OK; CLIENT GETREDIR => {id}"));
    converse(target, "SUBSCRIBE __redis__:invalidate");
    converse(reader, "GET a; SET a 2");
    hear(target, "message __redis__:invalidate a");
    converse(reader, &format!("CLIENT KILL ID {id} => 1; GET a; SET a 3"));
    hear(reader, &format!("tracking-redir-broken {id}"));
    let info = format!("flags on broken_redirect redirect {id} prefixes ");
    converse(reader, &format!("CLIENT TRACKINGINFO => {info}"));
}

fn monitor_shows_commands_in_order(address: SocketAddr) {
    let [monitor, client] = &mut clients(address);
    converse(monitor, "MONITOR => OK");
    converse(client, "SET a \"é\n; MULTI; GET b; EXEC");
    for command in [r#""SET" "a" "\"\xc3\xa9\n""#, r#""MULTI""#, r#""GET" "b""#, r#""EXEC""#] {
        assert_eq!(shown(monitor), command);
    }
}

/// The command in the next line of MONITOR.
fn shown(monitor: &mut Client) -> String {
    let line = monitor.read().unwrap().flat();
    let (origin, command) = line.split_once("] ").unwrap();
    assert!(origin.contains(" [0 127.0.0.1:"), "{origin}");
    command.to_owned()
}

#[test]
fn monitor_hides_secrets_and_is_bounded() {
    with_cores(&[], |server| {
        let [monitor, client] = &mut clients(server.address());
        converse(monitor, "MONITOR");
        converse(client, "AUTH secret; CONFIG SET masterauth secret; HELLO 2 AUTH user secret");
        assert_eq!(shown(monitor), r#""AUTH" "(redacted)""#);
        assert_eq!(shown(monitor), r#""HELLO" "2" "AUTH" "(redacted)" "(redacted)""#);
        let long = format!("EXISTS {} b c", "x".repeat(MONITORED_BYTES_MAX));
        converse(client, &long);
        assert!(shown(monitor).ends_with(r#"x... (6 more bytes)" "... (2 more arguments)""#));

        client.send(&["CONFIG", "SET", "client-output-buffer-limit", "pubsub 1mb 0 0"]).unwrap();
        hear(client, "OK");
        let is_disconnected = (0..2000).any(|_| {
            converse(client, &long);
            !client.run("CLIENT LIST").unwrap().flat().contains("flags=O")
        });
        assert!(is_disconnected);
    });
}

#[test]
fn a_full_tracking_table_invalidates_what_it_forgets() {
    with_cores(&["--tracking-table-max-keys", "10"], |server| {
        let [reader, other] = &mut clients(server.address());
        let keys: String = (0..3000).map(|number| format!(" k{number}")).collect();
        converse(reader, &format!("HELLO 3; CLIENT TRACKING ON; EXISTS{keys} => 0"));
        (0..2990).for_each(|_| assert!(reader.read().unwrap().flat().starts_with("invalidate k")));
        other.await_reply("INFO stats", "tracking_total_keys:10\r").unwrap();
        converse(reader, "CLIENT TRACKING OFF => OK");
        other.await_reply("INFO stats", "tracking_total_keys:0\r").unwrap();

        let many =
            format!("CLIENT TRACKING ON BCAST{}", " PREFIX p".repeat(TRACKING_PREFIXES_MAX + 1));
        assert!(reader.run(&many).unwrap().flat().starts_with("ERR a client has at most"));
    });
}

#[test]
fn eviction_is_notified_and_invalidates() {
    let flags = ["--notify-keyspace-events", "Ee", "--maxmemory-policy", "allkeys-lru"];
    with_cores(&flags, |server| {
        let [reader, subscriber, admin] = &mut clients(server.address());
        converse(subscriber, "SUBSCRIBE __keyevent@0__:evicted");
        converse(reader, "HELLO 3; CLIENT TRACKING ON NOLOOP; SET a 1; GET a");
        converse(admin, "CONFIG SET maxmemory 1");
        hear(reader, "invalidate a");
        hear(subscriber, "message __keyevent@0__:evicted a");
    });
}

#[test]
fn events_show_only_the_keys_of_the_user_s_patterns() {
    everywhere(|address| {
        let [writer, shop, listener, keyless] = &mut clients(address);
        converse(writer, "CONFIG SET notify-keyspace-events KE$ => OK");
        for (client, name, rules) in [
            (&mut *shop, "shop", "~shop:* db=0 &*"),
            (&mut *listener, "listener", "&__key*"),
            (&mut *keyless, "keyless", "&*"),
        ] {
            converse(writer, &format!("ACL SETUSER {name} on >p +@all {rules} => OK"));
            converse(client, &format!("AUTH {name} p => OK; PSUBSCRIBE __key*"));
        }
        converse(writer, "SET {k}secret 1");
        hear(listener, "pmessage __key* __keyspace@0__:{k}secret set");
        converse(writer, "SELECT 1; SET shop:{k} 1; SELECT 0; SET shop:{k} 1");
        hear(shop, "pmessage __key* __keyspace@0__:shop:{k} set");
        hear(shop, "pmessage __key* __keyevent@0__:set shop:{k}");
        converse(writer, "PUBLISH __key end");
        hear(keyless, "pmessage __key* __key end");
        let [tenant] = &mut clients(address);
        converse(tenant, "AUTH shop p => OK; PSUBSCRIBE __sub*");
        converse(
            writer,
            "CONFIG SET notify-keyspace-events hSTIV; HSET {k}h shop:f 1; HSET shop:{k}h f 1",
        );
        for _ in 0..4 {
            assert!(tenant.read().unwrap().flat().contains("shop:{k}h"));
        }
        assert_eq!(writer.run("CONFIG SET notify-keyspace-events ").unwrap().flat(), "OK");
    });
}

#[test]
fn second_login_ends_what_the_new_user_may_not_hear() {
    everywhere(|address| {
        let [admin] = &mut clients(address);
        converse(admin, "ACL SETUSER low on >p ~low:* &low +@all => OK");
        for command in ["SUBSCRIBE high", "CLIENT TRACKING ON BCAST", "MONITOR"] {
            let [listener] = &mut clients(address);
            converse(listener, &format!("HELLO 3; {command}"));
            listener.send(&["AUTH", "low", "p"]).unwrap();
            listener.send(&["EVAL", "return 'still open'", "0"]).unwrap();
            while let Ok(reply) = listener.read() {
                assert_ne!(reply.flat(), "still open", "{command}");
            }
        }
        let [listener] = &mut clients(address);
        converse(listener, "HELLO 3; SUBSCRIBE low; AUTH low p => OK; PING => PONG");
    });
}
