//! Fuzzes append-only files and their manifests.
//!
//! A valid file yields its commands, and a truncated one exactly those before the cut. Corruption
//! never causes a panic, and the result does not depend on how the input is chunked.

use engine::args::Args;
use engine::rdb::RdbError;
use engine::rdb_file::aof;
use engine::reply::{Protocol, Reply};

use crate::differential::random::Random;

const ARGUMENTS: &[&[u8]] =
    &[b"", b"SET", b"MULTI", b"\r\n", b"*1", b"$", b"#", b"\0\xff", &[b'x'; 120], b"99999999999"];

const MANIFEST: &[u8] = b"# note\nfile old seq 1 type h\nfile \"a \\xc3\\\"\" seq 2 type b\n\
                          file c seq 2 type i startoffset 7\ntype i seq 3 file d\n";

pub fn case(seed: u64) {
    let mut random = Random::new(seed);
    let mut bytes = Vec::new();
    let mut commands = Vec::new();
    let mut ends = Vec::new();
    for _ in 0..=random.below(6) {
        if random.below(4) == 0 {
            bytes.extend(b"#TS:1700000000\r\n");
        }
        let args: Vec<_> =
            (0..=random.below(12)).map(|_| random.pick(ARGUMENTS).to_vec()).collect();
        let mut command = Reply::new(&mut bytes, Protocol::Resp2);
        command.array(args.len());
        args.iter().for_each(|arg| command.bulk(arg));
        commands.push(args);
        ends.push(bytes.len());
    }
    let truncated_len = random.below(bytes.len() + 1);
    let complete_count = ends.partition_point(|end| *end <= truncated_len);
    assert_eq!(read(&bytes[..truncated_len]), (commands[..complete_count].to_vec(), None));
    assert!(aof::hides_commands(&bytes) || commands.len() == 1);
    damage(&mut bytes, &mut random);
    let (full, prefix) = (read(&bytes), read(&bytes[..truncated_len.min(bytes.len())]));
    assert!(prefix == full || prefix.1.is_none() && full.0.starts_with(&prefix.0));

    let mut manifest = MANIFEST.to_vec();
    assert_eq!(aof::manifest(&manifest), Ok(vec![b"a \xc3\"".into(), b"c".into(), b"d".into()]));
    damage(&mut manifest, &mut random);
    assert!(aof::manifest(&manifest).iter().flatten().all(|name| !name.contains(&b'/')));
}

/// The commands up to the end or to an error.
fn read(mut bytes: &[u8]) -> (Vec<Vec<Vec<u8>>>, Option<RdbError>) {
    let (mut commands, mut args) = (Vec::new(), Vec::new());
    loop {
        let len = match aof::command(bytes, &mut args) {
            Ok(len) => len,
            Err(RdbError::Truncated { .. }) => return (commands, None),
            Err(error) => return (commands, Some(error)),
        };
        if !args.is_empty() {
            commands.push(Args::new(&bytes[..len], &args).iter_from(0).map(Vec::from).collect());
        }
        bytes = &bytes[len..];
    }
}

fn damage(bytes: &mut Vec<u8>, random: &mut Random) {
    for _ in 0..=random.below(3) {
        let at = random.below(bytes.len());
        match random.below(4) {
            0 => drop(bytes.remove(at)),
            1 => drop(bytes.splice(at..at, random.pick(ARGUMENTS).to_vec())),
            2 => bytes[at] = *random.pick(b"*$#-09\r\n\"\\/ x"),
            _ => bytes[at] ^= 1 << random.below(8),
        }
    }
}
