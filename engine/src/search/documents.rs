//! Presents hashes and JSON values to indexes. Reading them is no access for eviction.

use json::{Array, Path, Value};
use search::schema::KeyType;
use search::source::{Document, Scalar, Source};
use search::vector::VectorField;
use smallvec::SmallVec;

use crate::keyspace::key_table::KeyTable;
use crate::keyspace::{Entry, ValueRef};
use crate::table::{prefetch_lookups, prefetch_slice};
use crate::tier::Residency;
use crate::types::json::{TYPE, root};
use crate::value::expiring::LiveFields;

/// A path that needs more steps is an indexing failure: about 10 ms.
const PATH_STEPS_MAX: usize = 500_000;

/// The processor prefetches the rest of a value by itself.
const PREFETCHED_BYTES_MAX: usize = 2048;

pub(crate) struct Keys<'a> {
    pub table: &'a KeyTable,
    /// Hash fields that expire before this time are hidden.
    pub now_ms: i64,
}

struct Hash<'a>(&'a Entry, LiveFields<'a>);

struct Json<'a>(&'a Entry, Value<'a>);

/// Whether an index could cover a value of this type.
pub(crate) fn is_document(entry: &Entry) -> bool {
    ["hash", TYPE.name].contains(&entry.type_name())
}

impl Keys<'_> {
    /// A document that can be indexed only after a read.
    pub(super) fn cold_document(&self, key: &[u8]) -> Option<&Entry> {
        let entry = self.table.get(self.table.hash(key), key);
        entry.filter(|it| {
            matches!(it.residency(), Residency::Cold | Residency::Loading) && is_document(it)
        })
    }
}

impl Source for Keys<'_> {
    fn read(&self, key: &[u8], key_type: KeyType, visit: &mut dyn FnMut(&dyn Document)) {
        let Some(entry) = self.table.get(self.table.hash(key), key) else { return };
        // A backfill has yet to load it, or it is unreadable.
        let Some(value) = entry.resident() else { return };
        match (key_type, value) {
            (KeyType::Hash, ValueRef::Hash(hash)) => visit(&Hash(entry, hash.into())),
            (KeyType::Hash, ValueRef::ExpiringHash(hash)) if !hash.live(self.now_ms).is_empty() => {
                visit(&Hash(entry, hash.live(self.now_ms)))
            }
            (KeyType::Json, ValueRef::Extension(value)) if value.kind().id == TYPE.id => {
                visit(&Json(entry, root(value)))
            }
            (KeyType::Hash | KeyType::Json, _) => {}
        }
    }

    /// Each stage takes all keys one pointer further, so that their cache misses overlap.
    fn prefetch(&self, keys: &[&[u8]], field: &str) {
        let field = field.as_bytes();
        prefetch_lookups(keys.iter().map(|key| (&self.table.main, self.table.hash(key))));
        let hash = |key: &&[u8]| match self.table.get(self.table.hash(key), key)?.resident()? {
            ValueRef::Hash(hash) => Some(hash),
            _ => None,
        };
        let hashes: SmallVec<_, 16> = keys.iter().filter_map(hash).collect();
        let packed: SmallVec<_, 16> = hashes.iter().filter_map(|it| it.packed()).collect();
        packed.iter().for_each(|it| prefetch_slice(&it[..it.len().min(PREFETCHED_BYTES_MAX)]));
        let tables = hashes.iter().filter_map(|it| it.table());
        tables.clone().for_each(|it| prefetch_slice(std::slice::from_ref(it)));
        prefetch_lookups(tables.map(|it| (it, it.hash(field))));
        for value in hashes.iter().filter_map(|it| it.get(field)) {
            prefetch_slice(&value[..value.len().min(PREFETCHED_BYTES_MAX)]);
        }
    }
}

impl Document for Hash<'_> {
    fn expires_at_ms(&self) -> Option<i64> {
        self.0.expires_at_ms()
    }

    fn field_expires_at_ms(&self) -> Option<i64> {
        self.1.next_deadline_ms()
    }

    fn values(&self, field: &str, visit: &mut dyn FnMut(Scalar<'_>)) {
        self.1.get(field.as_bytes()).map(Scalar::Text).into_iter().for_each(visit);
    }

    fn vectors(&self, field: &str, kind: &VectorField, out: &mut Vec<f32>) -> bool {
        self.1.get(field.as_bytes()).is_none_or(|blob| kind.decode(blob, out))
    }

    fn doubles(&self, field: &str, kind: &VectorField, out: &mut Vec<f64>) -> bool {
        self.1.get(field.as_bytes()).is_none_or(|blob| kind.decode_doubles(blob, out))
    }

    fn render(&self, field: &str, _: bool, visit: &mut dyn FnMut(Option<&[u8]>)) {
        self.1.get(field.as_bytes()).map(Some).into_iter().for_each(visit);
    }

    fn render_all(&self, _: bool, visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.1.iter().for_each(|(field, value)| visit(field, value));
    }
}

impl<'a> Json<'a> {
    fn matches(&self, path: &str) -> Option<SmallVec<Value<'a>, 1>> {
        // Redis's indexes read `$name` as `$.name`.
        let name = path.strip_prefix('$').filter(|it| it.starts_with(char::is_alphabetic));
        Path::parse(name.map(|name| format!("$.{name}")).as_deref().unwrap_or(path).as_bytes())
            .ok()?
            .values(self.1, &mut json::Budget::new(PATH_STEPS_MAX))
            .ok()
    }

    fn read_vectors<T>(
        &self,
        path: &str,
        kind: &VectorField,
        out: &mut Vec<T>,
        read_array: fn(Array<'a>, &mut Vec<T>) -> bool,
    ) -> bool {
        let read = |value| match value {
            Value::Array(array) => {
                array.len() == kind.dimensions
                    && out.len() < 8 * PATH_STEPS_MAX
                    && read_array(array, out)
            }
            other => matches!(other, Value::Null),
        };
        self.matches(path).is_some_and(|values| values.into_iter().all(read))
    }
}

impl Document for Json<'_> {
    fn expires_at_ms(&self) -> Option<i64> {
        self.0.expires_at_ms()
    }

    fn values(&self, path: &str, visit: &mut dyn FnMut(Scalar<'_>)) {
        match self.matches(path).as_deref() {
            None => visit(Scalar::Other),
            Some([Value::Array(array)]) if array.is_empty() => visit(Scalar::Null),
            Some([Value::Array(array)]) => array.iter().map(scalar).for_each(visit),
            Some(values) => values.iter().copied().map(scalar).for_each(visit),
        }
    }

    fn vectors(&self, path: &str, kind: &VectorField, out: &mut Vec<f32>) -> bool {
        let start = out.len();
        let is_valid = self.read_vectors(path, kind, out, Array::read_floats);
        kind.round(&mut out[start..]);
        is_valid
    }

    fn doubles(&self, path: &str, kind: &VectorField, out: &mut Vec<f64>) -> bool {
        self.read_vectors(path, kind, out, |array, out| {
            array.iter().all(|item| item.as_number().map(|it| out.push(it.as_f64())).is_some())
        })
    }

    fn render(&self, path: &str, as_array: bool, visit: &mut dyn FnMut(Option<&[u8]>)) {
        let (values, mut text) = (self.matches(path).unwrap_or_default(), Vec::new());
        match values.first() {
            None => return,
            Some(_) if as_array => {
                let mut budget = json::Budget::new(json::limits::STEPS_BASE);
                if json::Printer::new(&mut text, None, &mut budget)
                    .array(values.into_iter())
                    .is_err()
                {
                    return visit(None);
                }
            }
            Some(Value::Null) => return visit(None),
            Some(Value::String(string)) => return visit(Some(string.as_bytes())),
            Some(Value::Bool(flag)) => text.push(b'0' + u8::from(*flag)),
            Some(value) => value.print(&mut text),
        }
        visit(Some(&text));
    }

    fn number(&self, path: &str) -> Option<f64> {
        match self.matches(path)?.first()? {
            Value::Number(number) => Some(number.as_f64()),
            Value::Bool(flag) => Some(u8::from(*flag).into()),
            _ => None,
        }
    }

    fn render_all(&self, as_array: bool, visit: &mut dyn FnMut(&[u8], &[u8])) {
        let mut text = Vec::from_iter(as_array.then_some(b'['));
        self.1.print(&mut text);
        text.extend(as_array.then_some(b']'));
        visit(b"$", &text);
    }
}

fn scalar(value: Value<'_>) -> Scalar<'_> {
    match value {
        Value::Null => Scalar::Null,
        Value::Bool(flag) => Scalar::Boolean(flag),
        Value::Number(number) => Scalar::Number(number.as_f64()),
        Value::String(text) => Scalar::Text(text.as_bytes()),
        Value::Array(_) | Value::Object(_) => Scalar::Other,
    }
}
