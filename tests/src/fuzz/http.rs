//! Fuzzes metrics port requests. The parser decides within 8 KiB, regardless of later bytes.

use base::limits::METRICS_REQUEST_BYTES_MAX;
use server::endpoint::http::{Route, parse};

use super::damage::{contains, damaged, pieces};
use super::memory::within;
use crate::differential::random::Random;

const ROUTES: [(&str, Route); 4] = [
    ("/metrics", Route::Metrics),
    ("/healthz", Route::Health),
    ("/readyz", Route::Readiness),
    ("/syncedz", Route::Synced),
];

pub fn case(seed: u64) {
    let random = &mut Random::new(seed);
    let (path, route) = *random.pick(&ROUTES);
    let (method, end) = (*random.pick(&["GET", "HEAD"]), *random.pick(&["\r\n", "\n"]));
    let query = *random.pick(&["", "?", "?name[]=a%20b&c=/readyz"]);
    let agent = "x".repeat(*random.pick(&[0, 10, 8_050]) + random.below(150));
    let intact =
        format!("{method} {path}{query} HTTP/1.1{end}Host: a{end}Agent: {agent}{end}{end}");
    let expected = match intact.len() <= METRICS_REQUEST_BYTES_MAX {
        true => Ok(Some(route)),
        false => Err("431 Request Header Fields Too Large"),
    };
    assert_eq!(parse(intact.as_bytes()), expected);

    let request = damaged(intact.as_bytes(), random);
    let (mut received, mut decision) = (Vec::new(), Ok(None));
    for piece in pieces(&request, random) {
        received.extend_from_slice(piece);
        // Each word of the first line costs 16 bytes, for as few as two bytes of input.
        let next = within(32 * METRICS_REQUEST_BYTES_MAX, || parse(&received));
        assert!(decision == Ok(None) || next == decision, "{decision:?} became {next:?}");
        assert!(next != Ok(None) || received.len() < METRICS_REQUEST_BYTES_MAX);
        decision = next;
    }
    if let Some((path, _)) = ROUTES.iter().find(|(_, route)| decision == Ok(Some(*route))) {
        assert!(request.starts_with(b"GET") || request.starts_with(b"HEAD"));
        assert!(contains(&request, path.as_bytes()));
    }
}
