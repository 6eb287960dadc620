//! Checks search queries.
//!
//! *Counters* only grow, so a query must find each at or above the value last seen by any client.
//! *Items* change in every way, and a transaction compares a query with direct reads of them.

use engine::rng::Rng;

use crate::sim::client::Reply;

const KEYS: usize = 6;
const DEFINITIONS: &str = "FT.CREATE counters PREFIX 1 counter SCHEMA n NUMERIC;\
    FT.CREATE items PREFIX 1 item SCHEMA n NUMERIC n AS t TEXT n AS g TAG \
    n AS v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2;";
/// It needs a shard that it has not named, so its first attempt is undone.
const STRAY: &str = "redis.call('HSET',KEYS[1],'n',ARGV[2])redis.call('DEL',ARGV[1])";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Increments,
    Queries,
    Changes,
    Compares,
}

#[derive(Default)]
pub struct Searches {
    floors: [i64; KEYS],
    /// For each step, its parameter and the floors at its start.
    steps: Vec<(i64, [i64; KEYS])>,
}

impl Searches {
    /// The number of the step, and its commands.
    pub fn begin(&mut self, role: Role, rng: &mut Rng, is_new: bool) -> (u64, String) {
        let [a, b] = [(); 2].map(|()| rng.below(KEYS as u64) as usize);
        let (parameter, text) = match role {
            Role::Increments => (a as i64, format!("HINCRBY counter{a} n 1")),
            Role::Queries => {
                let (least, setup) = (self.floors[a], if is_new { DEFINITIONS } else { "" });
                (least, format!("{setup}FT.SEARCH counters @n>={least}"))
            }
            Role::Changes => (
                0,
                match rng.below(10) {
                    0 => format!("DEL item{a}"),
                    1 => format!("RENAME item{a} item{b}"),
                    2 => format!("PEXPIRE item{a} {}", rng.below(300)),
                    3 => format!("EVAL {STRAY} 1 item{a} item{b} {b}"),
                    _ => format!("HSET item{a} n {b}"),
                },
            ),
            Role::Compares => {
                let queries = [
                    format!("@n:[{a},{a}]"),
                    format!("@t:{a}"),
                    format!("@g:{{{a}}}"),
                    format!("@v:[VECTOR_RANGE\t0\t$q] PARAMS 2 q {a}"),
                ];
                let reads: String = (0..KEYS).map(|key| format!("HGET item{key} n;")).collect();
                (a as i64, format!("READONLY;MULTI;FT.SEARCH items {};{reads}EXEC", queries[b % 4]))
            }
        };
        self.steps.push((parameter, self.floors));
        (self.steps.len() as u64 - 1, text)
    }

    /// `is_current`: no clock has jumped lately, so a leader cannot have answered from the past.
    pub fn check(
        &mut self,
        role: Role,
        step: u64,
        reply: &Reply,
        is_current: bool,
    ) -> Result<(), String> {
        let (parameter, floors) = self.steps[step as usize];
        let holds = match (role, reply) {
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
            (Role::Compares, Reply::Many(parts)) => {
                let scanned = parts[1..].iter().map(|it| number(it).filter(|it| *it == parameter));
                matches!(&parts[0], Reply::Error(text) if text.ends_with("no such index"))
                    || documents(&parts[0]).is_some_and(|found| scanned.eq(found))
            }
            (role, _) => role == Role::Changes,
        };
        if holds {
            Ok(())
        } else {
            Err(format!("search: {role:?} of {parameter} after {floors:?} got {reply:?}"))
        }
    }
}

/// The field of each key in a result. `None` if the total is wrong, or a key is repeated.
fn documents(reply: &Reply) -> Option<[Option<i64>; KEYS]> {
    let (Reply::Many(parts), mut found) = (reply, [None; KEYS]) else { return None };
    for pair in parts[1..].chunks(2) {
        let [Reply::Bulk(key), Reply::Many(fields)] = pair else { return None };
        found[usize::from(key.last()? - b'0')] = number(fields.last()?);
    }
    let count = found.iter().flatten().count();
    (count == parts.len() / 2 && parts[0] == Reply::Integer(count as i64)).then_some(found)
}

fn number(reply: &Reply) -> Option<i64> {
    if let Reply::Bulk(text) = reply { engine::number::parse_i64(text) } else { None }
}
