//! A counter that is kept in a value of each extension type.
//!
//! One transaction adds to each, and reads their sizes, which must agree. Most become large enough
//! for checkpoints to write them in pieces.

use crate::sim::client::Reply;

const STEP: [&str; 21] = [
    "MULTI",
    r#"JSON.SET tally:j $ {"count":0,"list":[],"map":{}} NX"#,
    r#"JSON.MERGE tally:j $.map {"m#":"@"}"#,
    "BF.INSERT tally:scaling CAPACITY 2 ITEMS #",
    "BF.INSERT tally:exact CAPACITY 6000 ERROR 1e-9 ITEMS #",
    "CF.INSERT tally:cuckoo CAPACITY 64 ITEMS # gone",
    "CF.DEL tally:cuckoo gone",
    // These three fail after the first step, which does not abort the transaction.
    "CMS.INITBYDIM tally:cms 4000 3",
    "TOPK.RESERVE tally:topk 30",
    "TDIGEST.CREATE tally:digest COMPRESSION 2",
    "TOPK.ADD tally:topk #@",
    "TDIGEST.ADD tally:digest #",
    "TDIGEST.MERGE tally:merged 1 tally:digest OVERRIDE",
    "TDIGEST.RANK tally:merged inf",
    "CMS.INCRBY tally:cms steps 1",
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
        && let [.., digest, cms, Reply::Bulk(sum), list, map, suggestions, filter] = &parts[..]
        && let Reply::Integer(count) = filter
        && [digest, cms] == [&Reply::Many(vec![Reply::Integer(*count)]); 2]
        && [list, map, suggestions] == [filter; 3]
        && *sum == count.to_string().as_bytes()
    {
        return Ok(*count as u64);
    }
    Err(format!("the values of the extension types disagree: {reply:?}"))
}
