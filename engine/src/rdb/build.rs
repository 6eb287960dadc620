//! The construction of a value from the items of its RDB encoding.

use super::input::Input;
use super::walk::{Item, walk};
use super::{Encoding, Result, require};
use crate::hash::Hasher64;
use crate::keyspace::Value;
use crate::number::parse_i64;
use crate::value::expiring::{Expiring, Named};
use crate::value::limits::EncodingLimits;
use crate::value::list::End;
use crate::value::stream::Edit;
use crate::value::{Hash, List, Set, ZSet};

/// Reads and checks one value, in the form that `limits` ask for. `None` for an empty collection.
pub fn build(
    input: &mut Input<'_>,
    encoding: Encoding,
    limits: &EncodingLimits,
    hasher: &Hasher64,
) -> Result<Option<Value>> {
    if encoding.is_stream() {
        // Shared fields let a short input stand for a huge stream, so it is checked first.
        walk(&mut input.clone(), encoding, &mut |_| Ok(()))?;
    }
    let (mut value, mut deadlines) = (None, Vec::new());
    walk(input, encoding, &mut |item| {
        if let Some((name, at_ms)) = item.deadline() {
            deadlines.push((name.to_vec(), at_ms));
        }
        let added = add(value.get_or_insert_with(|| begin(item)), item, limits, hasher);
        require(added, "element: repeated or out of order")
    })?;
    match value {
        _ if deadlines.is_empty() => Ok(value),
        Some(Value::Hash(fields)) => {
            Ok(Some(Value::ExpiringHash(with_deadlines(fields, deadlines, limits, hasher)?)))
        }
        Some(Value::Set(members)) => {
            Ok(Some(Value::ExpiringSet(with_deadlines(members, deadlines, limits, hasher)?)))
        }
        value => Ok(value),
    }
}

fn with_deadlines<C: Named>(
    plain: C,
    deadlines: Vec<(Vec<u8>, i64)>,
    limits: &EncodingLimits,
    hasher: &Hasher64,
) -> Result<Box<Expiring<C>>> {
    let mut value = Expiring::new(plain);
    for (name, at_ms) in deadlines {
        require(value.set_deadline(&name, at_ms, limits, hasher), "deadline of a field or member")?;
    }
    Ok(Box::new(value))
}

fn begin(first: Item<'_>) -> Value {
    match first {
        Item::String(text) => {
            parse_i64(text).map_or_else(|| Value::Raw(text.into()), Value::Integer)
        }
        Item::ListElement(_) => Value::List(List::new()),
        Item::SetMember(..) => Value::Set(Set::new()),
        Item::Scored(..) => Value::ZSet(ZSet::new()),
        Item::Field { .. } => Value::Hash(Hash::new()),
        Item::Stream(_) => Value::Stream(Box::default()),
        Item::Extension(value) => Value::Extension(value.snapshot()),
    }
}

/// Returns whether the item is new and in order.
fn add(value: &mut Value, item: Item<'_>, limits: &EncodingLimits, hasher: &Hasher64) -> bool {
    match (value, item) {
        (_, Item::String(_) | Item::Extension(_)) => true,
        (Value::List(list), Item::ListElement(element)) => {
            list.push(End::Tail, element, limits);
            true
        }
        (Value::Set(set), Item::SetMember(member, _)) => set.add(member, limits, hasher),
        (Value::ZSet(zset), Item::Scored(member, score)) => {
            let len = zset.len();
            zset.set(member, score, limits, hasher);
            zset.len() > len
        }
        (Value::Hash(hash), Item::Field { name, value, .. }) => {
            hash.set(name, value, limits, hasher)
        }
        (Value::Stream(stream), Item::Stream(edit)) => {
            let repeated =
                matches!(edit, Edit::SetGroup { group, .. } if stream.group(group).is_some());
            !repeated && stream.apply(edit, limits).is_some()
        }
        _ => false,
    }
}
