//! Fuzzes RESP replies. A truncated one is rejected, a declared length allocates little, and only
//! plain text reaches the terminal.

use base::machine::exchange::Outcome;
use runtime::exchange::read_replies;
use tools::ctl::import::link::{Refusal, Value, read_value};
use tools::ctl::status::{read_reply, report};

use crate::differential::random::Random;
use crate::fuzz::damage::damaged;
use crate::fuzz::memory::within;

const INFO: &str = "quoring_version:1.0.0 uptime_in_seconds:90061 cores:2 durability:sync \
    turn_usec_longest:9 turn_usec_longest_cpu:8 turn_usec_p99.9:7 turns_over_5ms:0 \
    encryption_data_key:01 encryption_data_key_age_seconds:5 blocked_clients:0 maxclients:9 \
    connected_clients:1 used_memory:50 maxmemory:200 used_memory_rss:99 writes_refused:no \
    db0:keys=5,expires=1 db1:keys=7,expires=0 log_segment_bytes_on_disk:4096 rdb_saves:1 \
    rdb_bgsave_in_progress:1 current_save_keys_processed:3 current_save_keys_total:12 \
    rdb_last_save_time:100 checkpoints_failed:0 server_time_usec:160000000 \
    rdb_last_bgsave_status:ok archive_status:ok archive_lag_seconds:1 archive_gaps:0 \
    archive_rehearsal_status:ok archive_rehearsal_error: quoring_node:1 quoring_leader:1 \
    quoring_peer0:node=2,link=up,behind=3,catch_up=log quoring_cluster_version:5 \
    quoring_applied_versions:1-5";

pub(super) fn case(random: &mut Random) {
    migrate_case(random);
    value_case(random);
    status_case(random);
}

/// MIGRATE deletes a key only for a line that is exactly OK.
fn migrate_case(random: &mut Random) {
    let oks: Vec<bool> = (0..=random.below(6)).map(|_| random.percent(70)).collect();
    let lines = oks.iter().map(|is_ok| if *is_ok { "+OK\r\n" } else { "-BUSYKEY It exists.\r\n" });
    let intact: String = lines.collect();
    let read = |mut bytes: &[u8]| {
        let mut outcome = Outcome::default();
        let read = within(16 << 10, || read_replies(&mut bytes, oks.len(), &mut outcome));
        assert_eq!(read.is_ok(), outcome.confirmed.len() == oks.len());
        outcome.confirmed
    };
    assert_eq!(read(intact.as_bytes()), oks);
    let corrupt = damaged(intact.as_bytes(), random);
    let lines = corrupt.split_inclusive(|byte| *byte == b'\n');
    assert!(
        read(&corrupt).into_iter().zip(lines).all(|(is_ok, line)| is_ok == (line == b"+OK\r\n"))
    );
}

fn value_case(random: &mut Random) {
    let read = |bytes: &[u8]| within(4_096 + 64 * bytes.len(), || read_value(&mut &*bytes)).ok();
    let mut intact = Vec::new();
    let value = write_value(random.below(9), random, &mut intact);
    assert_eq!(read(&intact), Some(value));
    assert_eq!(read(&intact[..random.below(intact.len())]), None);
    let _ = read(&damaged(&intact, random));
    let _ = read(&[b"*1\r\n".repeat(random.below(20_000)), intact].concat());
}

fn write_value(depth: usize, random: &mut Random, out: &mut Vec<u8>) -> Value {
    let text: Vec<u8> = (0..random.below(20)).map(|_| *random.pick(b"a1\r\n\0$*")).collect();
    let (bytes, value): (Vec<u8>, _) = match random.below(if depth > 0 { 8 } else { 4 }) {
        0 => (b":-17\r\n".into(), Value::Text(b"-17".into())),
        1 => (b"-ERR no\r\n".into(), Value::Error(Refusal("ERR no".into()))),
        2 => (random.pick(&[b"$-1\r\n", b"*-1\r\n"]).to_vec(), Value::Null),
        3 => (bulk(&text), Value::Text(text)),
        _ => {
            let count = random.below(4);
            out.extend(format!("*{count}\r\n").bytes());
            return Value::Array((0..count).map(|_| write_value(depth - 1, random, out)).collect());
        }
    };
    out.extend(bytes);
    value
}

fn status_case(random: &mut Random) {
    let status = |bytes: &[u8]| {
        let mut output = Vec::new();
        let result = within((2 << 20) + 256 * bytes.len(), || {
            read_reply(&mut &*bytes).and_then(|info| report("a:1", &info, &mut output))
        });
        let result = result.map_err(|error| output.extend(format!("{error:#}").bytes()));
        let output = String::from_utf8(output).expect("it is text");
        assert!(!output.contains(|it: char| it.is_control() && !"\r\n".contains(it)), "{output:?}");
        (result, output)
    };
    let info = INFO.replace(' ', "\r\n");
    let intact = bulk(info.as_bytes());
    let (is_healthy, output) = status(&intact);
    assert!(is_healthy == Ok(true) && output.contains("25 % (3 of 12 keys)"), "{output}");
    let _ = status(&bulk(&damaged(info.as_bytes(), random)));
    let intact = random.pick(&[&intact[..], b"+OK 12\r\n", b"-ERR 12\r\n"]).to_vec();
    assert!(read_reply(&mut &intact[..random.below(intact.len())]).is_err());
    let _ = status(&damaged(&intact, random));
}

fn bulk(bytes: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()
}

#[cfg(test)]
mod tests {
    use tools::ctl::import::link::is_transient;

    use super::*;

    #[test]
    fn reply_of_another_form_is_refused_for_good_and_a_cut_one_is_asked_again() {
        let long = format!("+{}\r\n", "x".repeat(64 << 10));
        for corrupt in ["*-2\r\n", "$1\r\nabc\r\n", &long] {
            assert!(
                !is_transient(&read_value(&mut corrupt.as_bytes()).unwrap_err()),
                "{corrupt:.20}"
            );
        }
        for cut in ["+O", "$3\r\nab", "$2\r\nab\r", "*2\r\n:1\r\n"] {
            assert!(is_transient(&read_value(&mut cut.as_bytes()).unwrap_err()), "{cut}");
        }
    }

    #[test]
    fn status_takes_the_largest_number_in_every_field() {
        for field in INFO.split(' ').filter(|field| field.ends_with(|it: char| it.is_numeric())) {
            let (name, _) = field.split_once(':').unwrap();
            let keys = if name.starts_with("db") { "keys=" } else { "" };
            let info = INFO.replace(field, &format!("{name}:{keys}{}", u64::MAX));
            report("a:1", &info.replace(' ', "\n"), &mut Vec::new()).unwrap();
        }
    }
}
