//! A counter that is kept in a value of each extension type.
//!
//! One transaction adds to each, and reads their sizes, which must agree. Most become large enough
//! for checkpoints to write them in pieces. An event stream counts too. Every fourth transaction
//! is rolled back.

use crate::sim::client::Reply;

const COUNT_ARRAY: &str = "AROP tally:array 0 99999999 MATCH gone";
const COUNT_VECTORS: &str = "VCARD tally:vectors";

const STEP: [&str; 45] = [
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
    "TS.CREATE tally:series LABELS kind tally",
    "TS.CREATE tally:counts",
    "TS.CREATERULE tally:series tally:counts AGGREGATION count 20",
    "TS.ADD tally:series # 1.#",
    // The late samples are logged as one edit.
    "TS.ADD tally:late 9999999999 0 DUPLICATE_POLICY sum",
    "TS.MADD tally:late # 1 tally:late 0 1",
    // These cause one `type_changed`, in the slot of the first shard's event stream.
    "LPUSH {3560}retyped 1",
    "SET {3560}retyped 1",
    "DEL {3560}retyped",
    "ARINSERT tally:array @ gone",
    "ARRING tally:ring 3 #",
    "ARSET tally:sparse #000 #",
    "ARDELRANGE tally:sparse 0 #",
    "VADD tally:vectors VALUES 2 # 99 v# M 4 EF 4 SETATTR @",
    "VADD tally:vectors VALUES 2 99 # gone M 4 EF 4",
    "VSETATTR tally:vectors v# #",
    "VREM tally:vectors gone",
    "CHECK",
    "XLEN __events__:{3560}",
    COUNT_ARRAY,
    COUNT_VECTORS,
    "TS.RANGE tally:series - + AGGREGATION count 99999999999",
    "TS.RANGE tally:counts - + LATEST AGGREGATION sum 99999999999",
    "TS.RANGE tally:late 1 + AGGREGATION sum 99999999999",
    "TDIGEST.RANK tally:merged inf",
    "CMS.INCRBY tally:cms steps 1",
    "JSON.NUMINCRBY tally:j .count 1",
    "JSON.ARRAPPEND tally:j .list #",
    "JSON.OBJLEN tally:j .map",
    "FT.SUGADD tally:suggestions # 1 PAYLOAD @",
    "BF.CARD tally:exact",
    "EXEC",
];
pub(crate) const REPLY_COUNT: usize = STEP.len();

pub(crate) fn configure(config: &mut base::config::Config, plan: &super::plan::Plan) {
    if plan.documents {
        config.event_streams.classes = engine::classes::Classes::TYPE_CHANGED;
    }
}

/// The commands of one step. `value` is new. With `is_tagged`, all keys have one slot.
/// Unless `has_newest_version`, the newest types may be refused, so their sizes are not read.
pub(super) fn commands(value: u64, is_tagged: bool, has_newest_version: bool) -> String {
    let is_skipped =
        |command| !has_newest_version && [COUNT_ARRAY, COUNT_VECTORS].contains(&command);
    let step = STEP.map(|it| if is_skipped(it) { "XLEN __events__:{3560}" } else { it }).join(";");
    let step = step.replace('#', &value.to_string()).replace('@', &"x".repeat(1500));
    let check = if value.is_multiple_of(4) {
        "EVAL #!lua\tflags=rollback\nerror('no') 0"
    } else {
        "EXISTS tally:j"
    };
    step.replace("CHECK", check).replace("tally:", if is_tagged { "{3560}" } else { "tally:" })
}

/// The count after a step, from the reply of its EXEC.
pub(super) fn count(reply: &Reply) -> Result<u64, String> {
    if let Reply::Array(parts) = reply
        && let [
            ..,
            events,
            array,
            vectors,
            samples,
            buckets,
            late,
            digest,
            cms,
            Reply::Bulk(sum),
            list,
            map,
            suggestions,
            filter,
        ] = &parts[..]
        && let Reply::Integer(count) = filter
        && [digest, cms] == [&Reply::Array(vec![Reply::Integer(*count)]); 2]
        && [events, array, vectors, list, map, suggestions] == [filter; 6]
        && let row = Reply::Array(vec![Reply::Integer(0), Reply::Simple(count.to_string())])
        && [samples, buckets, late] == [&Reply::Array(vec![row]); 3]
        && *sum == count.to_string().as_bytes()
    {
        return Ok(*count as u64);
    }
    Err(format!("the values of the extension types disagree: {reply:?}"))
}
