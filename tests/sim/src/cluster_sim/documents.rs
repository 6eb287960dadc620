//! A counter that is kept in a JSON document, a Bloom filter and suggestions.
//!
//! One transaction adds to each, and reads their sizes, which must agree. All become large enough
//! for checkpoints to write them in pieces.

use crate::sim::client::Reply;

const STEP: [&str; 11] = [
    "MULTI",
    r#"JSON.SET tally:j $ {"count":0,"list":[],"map":{}} NX"#,
    r#"JSON.MERGE tally:j $.map {"m#":"@"}"#,
    "BF.INSERT tally:scaling CAPACITY 2 ITEMS #",
    "BF.INSERT tally:exact CAPACITY 6000 ERROR 1e-9 ITEMS #",
    "JSON.NUMINCRBY tally:j .count 1",
    "JSON.ARRAPPEND tally:j .list #",
    "JSON.OBJLEN tally:j .map",
    "FT.SUGADD tally:suggestions # 1 PAYLOAD @",
    "BF.CARD tally:exact",
    "EXEC",
];
pub const REPLY_COUNT: usize = STEP.len();

/// The commands of one step. `value` is new.
pub fn commands(value: u64) -> String {
    STEP.join(";").replace('#', &value.to_string()).replace('@', &"x".repeat(1500))
}

/// The count after a step, from the reply of its EXEC.
pub fn count(reply: &Reply) -> Result<u64, String> {
    if let Reply::Many(parts) = reply
        && let [.., Reply::Bulk(sum), list, map, suggestions, filter @ Reply::Integer(count)] =
            &parts[..]
        && [list, map, suggestions] == [filter; 3]
        && *sum == count.to_string().as_bytes()
    {
        return Ok(*count as u64);
    }
    Err(format!("the document, the filter and the suggestions disagree: {reply:?}"))
}
