//! Tests that zero-copy receiving, storing, logging and sending of large strings changes no result.

use anyhow::Result;
use engine::rng::Rng;
use harness::{Client, Server, Value, encode};
use runtime::limits::FILL_BYTES_MAX;

use crate::changes::await_that;

/// Around the thresholds for shared strings, send chunks and long log entries.
const LENGTHS: [usize; 8] = [10, 32_767, 32_768, 40_000, 100_000, 262_144, 700_000, 2_500_000];
/// With two cores, each has some.
const KEYS: [&str; 4] = ["a", "b", "c", "d"];

/// Random text, so that a moved or repeated part is detected.
fn text(rng: &mut Rng, len: usize) -> String {
    let period: String = (0..1009).map(|_| char::from(b'a' + rng.below(26) as u8)).collect();
    period.repeat(len / period.len() + 1)[..len].to_owned()
}

/// The next command, and its reply. `value` is that of its key.
fn step(rng: &mut Rng, key: &str, value: &mut String) -> (Vec<u8>, Option<Value>) {
    let len = LENGTHS[rng.below(LENGTHS.len() as u64) as usize];
    let (new, old) = (text(rng, len), Value::bulk(value));
    let count = |value: &str| Value::Integer(value.len() as i64);
    let (words, reply) = match rng.below(9) {
        0 | 1 => (vec!["SET", key, &new, "EX", "1000"], Value::ok()),
        2 => (vec!["SET", key, &new, "GET"], old),
        3 => {
            value.push_str("more");
            (vec!["APPEND", key, "more"], count(value))
        }
        4 => {
            value.replace_range(3..7, &new[..4]);
            (vec!["SETRANGE", key, "3", &new[..4]], count(value))
        }
        5 => (vec!["GETRANGE", key, "1", "-2"], Value::bulk(&value[1..value.len() - 1])),
        6 => return (format!("CLIENT REPLY SKIP\r\nGET {key}\r\n").into_bytes(), None),
        _ => (vec!["GET", key], old),
    };
    if words[0] == "SET" {
        value.clone_from(&new);
    }
    (encode(&words), Some(reply))
}

/// Sends pipelines in pieces of any length.
fn exercise(client: &mut Client, rng: &mut Rng, values: &mut [String]) -> Result<()> {
    for _ in 0..12 {
        let (mut request, mut replies) = (Vec::new(), Vec::new());
        for _ in 0..=rng.below(12) {
            let place = rng.below(KEYS.len() as u64) as usize;
            let (command, reply) = step(rng, KEYS[place], &mut values[place]);
            request.extend(command);
            replies.extend(reply);
        }
        let piece_bytes = [1500, 20_000, usize::MAX][rng.below(3) as usize];
        request.chunks(piece_bytes).try_for_each(|piece| client.send_raw(piece))?;
        for (place, reply) in replies.iter().enumerate() {
            assert!(client.read()? == *reply, "reply {place} differs");
        }
    }
    client.run("PING").map(drop)
}

#[test]
fn pipelines_of_large_strings_agree_with_a_model_and_outlast_a_kill() -> Result<()> {
    for (seed, cores) in [(1, "1"), (2, "2")] {
        let (directory, mut rng) = (tempfile::tempdir()?, Rng::new(seed));
        let start = || Server::start(directory.path(), &["--cores", cores, "--shards", "4"]);
        let mut values = KEYS.map(|_| text(&mut rng, 50_000));
        let mut server = start()?;
        for (key, value) in KEYS.iter().zip(&values) {
            assert_eq!(server.client()?.run(&format!("SET {key} {value}"))?, Value::ok());
        }
        for _ in 0..2 {
            exercise(&mut server.client()?, &mut rng, &mut values)?;
            server.kill()?;
            server = start()?;
            for (key, value) in KEYS.iter().zip(&values) {
                assert!(
                    server.client()?.run(&format!("GET {key}"))? == Value::bulk(value),
                    "{key}"
                );
            }
        }
    }
    Ok(())
}

fn largest_query_buffer(client: &mut Client) -> usize {
    let list = client.run("CLIENT LIST").unwrap().flat();
    list.split(' ').filter_map(|field| field.strip_prefix("qbuf=")?.parse().ok()).max().unwrap()
}

#[test]
fn every_byte_of_a_half_sent_string_counts_if_clients_can_time_out() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let server = Server::start(directory.path(), &["--cores", "1", "--timeout", "1000"])?;
    let (mut slow, mut other) = (server.client()?, server.client()?);
    let set = encode(&["SET", "k", &text(&mut Rng::new(3), 3_000_000)]);
    for (part, count) in set.as_chunks::<700_000>().0.iter().zip(1..) {
        slow.send_raw(part)?;
        await_that(|| largest_query_buffer(&mut other) == count * 700_000);
    }
    server.stop()
}

#[test]
fn an_unread_reply_keeps_the_old_string_and_a_half_sent_one_counts_for_its_client() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let server = Server::start(directory.path(), &["--cores", "1"])?;
    let (mut slow, mut other) = (server.client()?, server.client()?);
    let value = text(&mut Rng::new(3), 30_000_000);
    let set = encode(&["SET", "k", &value]);
    slow.send_raw(&set[..20_000_000])?;
    // The kernel reports a receive into the client's own buffer only once it is complete.
    let counted = 20_000_000 - FILL_BYTES_MAX + 1..=20_000_000;
    await_that(|| counted.contains(&largest_query_buffer(&mut other)));
    slow.send_raw(&set[20_000_000..])?;
    assert_eq!(slow.read()?, Value::ok());
    slow.send(&["GET", "k"])?;
    other.await_reply("INFO commandstats", "cmdstat_get")?;
    other.run("SETRANGE k 29000000 changed")?;
    assert_eq!(other.run("GETRANGE k 29000000 29000006")?.flat(), "changed");
    other.run("DEL k")?;
    assert!(slow.read()? == Value::bulk(&value));
    slow.send_raw(&set[..1_000_000])?;
    drop(slow);
    other.await_reply("INFO clients", "connected_clients:1\r")?;
    server.stop()
}
