//! The JSON type, with RedisJSON's commands and replies (ADR 81). The crate `json` has the
//! documents, paths and edits.
//!
//! - `stored`: a document as the value of a key. `rdb`: RedisJSON's encodings.
//! - The commands are in `command::json`.

mod rdb;
pub(crate) mod stored;
#[cfg(test)]
mod tests;

pub use stored::root;

use super::ValueType;
use crate::classes::Classes;

pub static TYPE: ValueType = ValueType {
    id: 1,
    name: "ReJSON-RL",
    module: Some(("ReJSON", 20803)),
    category: "json",
    group: "json",
    event_class: Classes::MODULE,
    event: |command| Some(if command == "json.forget" { "json.del" } else { command }),
    apply: stored::apply,
    edits: stored::image,
    rdb_versions: &[3, 0, 2, 4],
    read_rdb: rdb::read,
    write_rdb: rdb::write,
    load_commands: None,
    samples: &[
        r#"JSON.SET k $ {"n":1,"b":true,"s":"","a":[],"o":{}} NX"#,
        r#"JSON.MSET k $.o.m# "@@" k $.t [1,2,3] k $.n #"#,
        r#"JSON.MERGE k $.o {"x":#,"y":{"z":null}}"#,
        r#"JSON.ARRAPPEND k $.a {"v":"@@"} #.5"#,
        r#"JSON.STRAPPEND k $.s "@@""#,
        "JSON.ARRINSERT k $.a 0 #",
        "JSON.ARRPOP k $.a",
        "JSON.ARRTRIM k $.t 1 1",
        "JSON.CLEAR k $.t",
        "JSON.DEL k $.o.x",
        "JSON.FORGET k $.o.y",
        "JSON.TOGGLE k $.b",
        "JSON.NUMINCRBY k $.n 1",
        "JSON.NUMMULTBY k $.n 1.5",
        "JSON.NUMPOWBY k $.n 2",
    ],
};
