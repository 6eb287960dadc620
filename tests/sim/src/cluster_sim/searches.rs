//! Checks search queries.
//!
//! *Counters* only grow, so a query must find each at or above the value last seen by any client.
//! *Items* change in every way, and a transaction compares a query with direct reads of them.

use engine::rng::Rng;

use crate::features::{Feature, Selection};
use crate::sim::client::Reply;

const KEYS: usize = 6;
const DEFINITIONS: &str = "FT.CREATE counters PREFIX 1 counter SCHEMA n NUMERIC \
    v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2;\
    FT.CREATE items PREFIX 1 item SCHEMA n NUMERIC n AS t TEXT n AS g TAG p TEXT PHONETIC dm:en \
    n AS v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2;";
/// For each value of an item, the name in its field `p`, and another that sounds alike.
const NAMES: [[&str; 2]; KEYS] = [
    ["john", "jon"],
    ["smith", "smyth"],
    ["carl", "karl"],
    ["philip", "filip"],
    ["mary", "marie"],
    ["reid", "reed"],
];
const HYBRID_END: &str = "LOAD 2 @__key @n PARAMS 2 q";
/// It needs a shard that it has not named, so its first attempt is undone.
const UNDECLARED_KEY_SCRIPT: &str =
    "redis.call('HSET',KEYS[1],'p',ARGV[3],'n',ARGV[2])redis.call('DEL',ARGV[1])";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Increments,
    Queries,
    Changes,
    Compares,
}

#[derive(Default)]
pub(super) struct Searches {
    /// By counter: the highest value that any client has seen.
    floors: [i64; KEYS],
    /// For each step, its parameter and the floors at its start.
    steps: Vec<(i64, [i64; KEYS])>,
}

impl Searches {
    /// The number of the step, and its commands.
    pub(super) fn begin(&mut self, role: Role, rng: &mut Rng, is_new: bool) -> (u64, String) {
        let [a, b] = [(); 2].map(|()| rng.below(KEYS as u64) as usize);
        let (parameter, text) = match role {
            Role::Increments => (a as i64, format!("HINCRBY counter{a} n 1")),
            Role::Queries => {
                let (floor, setup) = (self.floors[a], if is_new { DEFINITIONS } else { "" });
                let query = match b {
                    0 => format!("FT.HYBRID counters SEARCH @n>={floor} VSIM @v $q {HYBRID_END} 0"),
                    _ => format!("FT.SEARCH counters @n>={floor}"),
                };
                (floor, format!("{setup}{query}"))
            }
            Role::Changes => (
                0,
                match rng.below(10) {
                    0 => format!("DEL item{a}"),
                    1 => format!("RENAME item{a} item{b}"),
                    2 => format!("PEXPIRE item{a} {}", rng.below(300)),
                    3 => format!(
                        "EVAL {UNDECLARED_KEY_SCRIPT} 1 item{a} item{b} {b} {}",
                        NAMES[b][0]
                    ),
                    _ => format!("HSET item{a} p {} n {b}", NAMES[b][0]),
                },
            ),
            Role::Compares => {
                let queries = [
                    format!("@n:[{a},{a}]"),
                    format!("@t:{a}"),
                    format!("@g:{{{a}}}"),
                    format!("@v:[VECTOR_RANGE\t0\t$q] PARAMS 2 q {a}"),
                    format!("@p:{}", NAMES[a][1]),
                ];
                // One half of a hybrid query finds the items, or the other, or both.
                let (text, near) = [(a, 9), (9, a), (a, a)][self.steps.len() % 3];
                let similar = format!("VSIM @v $q RANGE 2 RADIUS 0 {HYBRID_END} {near}");
                let query = match queries.get(b) {
                    Some(query) => format!("FT.SEARCH items {query}"),
                    None => format!("FT.HYBRID items SEARCH @t:{text} {similar}"),
                };
                let reads: String = (0..KEYS).map(|key| format!("HGET item{key} n;")).collect();
                (a as i64, format!("READONLY;MULTI;{query};{reads}EXEC"))
            }
        };
        self.steps.push((parameter, self.floors));
        (self.steps.len() as u64 - 1, text)
    }

    /// `is_current`: no clock has jumped lately, so a leader cannot have answered from the past.
    pub(super) fn check(
        &mut self,
        role: Role,
        step: u64,
        reply: &Reply,
        is_current: bool,
        features: Selection,
    ) -> Result<(), String> {
        let (parameter, floors) = self.steps[step as usize];
        let is_valid = match (role, reply) {
            (Role::Increments, Reply::Integer(value)) => {
                let key = parameter as usize;
                self.floors[key] = self.floors[key].max(*value);
                *value > floors[key]
            }
            (Role::Queries, _) => documents(reply).is_some_and(|found| {
                (0..KEYS).all(|key| {
                    self.floors[key] = self.floors[key].max(found[key].unwrap_or(0));
                    !is_current
                        || found[key].map_or(floors[key] < parameter.max(1), |it| {
                            it >= parameter.max(floors[key])
                        })
                })
            }),
            (Role::Compares, Reply::Array(parts)) => {
                let scanned = parts[1..].iter().map(|it| number(it).filter(|it| *it == parameter));
                let is_refusal = |text: &str| {
                    text.ends_with("no such index")
                        || text.starts_with("OOM ") && features.has(Feature::Eviction)
                };
                matches!(&parts[0], Reply::Error(text) if is_refusal(text))
                    || documents(&parts[0]).is_some_and(|found| scanned.eq(found))
            }
            (role, _) => role == Role::Changes,
        };
        if is_valid {
            Ok(())
        } else {
            Err(format!("search: {role:?} of {parameter} after {floors:?} got {reply:?}"))
        }
    }
}

/// The field of each key in a result. `None` if the total is wrong, or a key is repeated.
fn documents(reply: &Reply) -> Option<[Option<i64>; KEYS]> {
    let (Reply::Array(parts), mut found) = (reply, [None; KEYS]) else { return None };
    let (total, rows): (_, Vec<_>) = match &parts[..] {
        [Reply::Simple(_), total, _, Reply::Array(rows), ..] => {
            (total, rows.iter().map(|row| (field(row, "__key"), Some(row))).collect())
        }
        [total, rows @ ..] => (total, rows.chunks(2).map(|it| (it.first(), it.get(1))).collect()),
        [] => return None,
    };
    for row in &rows {
        let (Some(Reply::Bulk(key)), Some(fields)) = row else { return None };
        found[usize::from(key.last()? - b'0')] = number(field(fields, "n")?);
    }
    let count = found.iter().flatten().count();
    (count == rows.len() && *total == Reply::Integer(count as i64)).then_some(found)
}

fn field<'a>(fields: &'a Reply, name: &str) -> Option<&'a Reply> {
    let Reply::Array(fields) = fields else { return None };
    fields.chunks(2).find(|it| it[0] == Reply::Bulk(name.into()))?.get(1)
}

fn number(reply: &Reply) -> Option<i64> {
    if let Reply::Bulk(text) = reply { engine::number::parse_i64(text) } else { None }
}
