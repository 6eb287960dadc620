//! Synonyms and spelling dictionaries, as sets of pairs of words in the system keyspace.
//!
//! A set is spread over several records by the hash of each pair's first word. So an edit logs a
//! small part of it, and a lookup reads the records themselves: no core keeps a parsed copy.

use std::collections::BTreeSet;

use search::limits::{CLAUSES_MAX, PATTERN_BYTES_MAX};
use search::lowercase;
use search::rows::{Cell, Cells};

use crate::hash::murmur64a;
use crate::limits::SYSTEM_BYTES_MAX;
use crate::system::{Bytes, Edit, Table};

/// The kinds of sets, which are the first bytes of their records' names. A dictionary pairs a word
/// in lower case with its spelling. An index has its synonyms twice, for both directions.
pub(crate) const DICTIONARY: u8 = b'd';
pub(crate) const GROUPS_BY_WORD: u8 = b'w';
pub(crate) const WORDS_BY_GROUP: u8 = b'g';

/// Part of the format.
const PART_COUNT: u8 = 32;

/// The rest of the system keyspace is left to users, libraries and definitions.
const BYTES_MAX: usize = SYSTEM_BYTES_MAX / 2;

/// The size of a pair in a record, without its words.
const PAIR_BYTES: usize = 10;

pub(crate) type Pair<'a> = (&'a [u8], &'a [u8]);

#[derive(Clone, Copy)]
pub(crate) struct PairSet<'a> {
    pub table: &'a Table,
    pub kind: u8,
    /// The name of the dictionary or the index.
    pub owner: &'a [u8],
}

impl<'a> PairSet<'a> {
    /// The names and contents of its records.
    pub(crate) fn parts(self) -> impl Iterator<Item = (Bytes, &'a Bytes)> {
        let names = (0..PART_COUNT).map(move |part| self.record_name(part));
        names.filter_map(move |name| self.table.get(&name).map(|record| (name, record)))
    }

    pub(crate) fn pairs(self) -> impl Iterator<Item = Pair<'a>> {
        self.parts().flat_map(|(_, record)| pairs_in(record))
    }

    /// The second words of the pairs that begin with `first`.
    fn partners(self, first: &[u8]) -> impl Iterator<Item = &'a [u8]> {
        let record = self.table.get(&self.record_name(part_of(first)));
        let pairs = record.into_iter().flat_map(|record| pairs_in(record));
        pairs.skip_while(move |it| it.0 < first).take_while(move |it| it.0 == first).map(|it| it.1)
    }

    /// The edits that add or remove pairs.
    fn edits<'p>(self, pairs: impl Iterator<Item = Pair<'p>>, adds: bool) -> Vec<Edit>
    where
        'a: 'p,
    {
        let mut parts = vec![Vec::new(); PART_COUNT.into()];
        pairs.for_each(|pair| parts[usize::from(part_of(pair.0))].push(pair));
        let edit = |(part, mut changed): (u8, Vec<Pair<'p>>)| {
            // Numbers compare much faster, and leave little to the second sort.
            changed.sort_by_cached_key(head_of);
            changed.sort();
            changed.dedup();
            let (name, mut record) = (self.record_name(part), Vec::new());
            let mut old = pairs_in(self.table.get(&name).map_or(&[], |it| it)).peekable();
            let mut put = |(first, second): Pair<'_>| {
                Cell::Text(first).put(&mut record);
                Cell::Text(second).put(&mut record);
            };
            for pair in changed {
                std::iter::from_fn(|| old.next_if(|it| *it < pair)).for_each(&mut put);
                old.next_if_eq(&pair);
                if adds {
                    put(pair);
                }
            }
            old.for_each(put);
            (name, (!record.is_empty()).then(|| record.into()))
        };
        (0..PART_COUNT).zip(parts).filter(|it| !it.1.is_empty()).map(edit).collect()
    }

    fn record_name(self, part: u8) -> Bytes {
        [&[self.kind, part], self.owner].concat().into()
    }
}

/// In ascending order.
pub(crate) fn pairs_in(record: &[u8]) -> impl Iterator<Item = Pair<'_>> {
    let mut words = Cells(record).map(Cell::text);
    std::iter::from_fn(move || words.next().zip(words.next()))
}

/// The words that share a group with `word`, including itself. A group is cut off once it has more
/// than a query accepts.
pub(crate) fn synonyms<'a>(table: &'a Table, index: &'a [u8], word: &[u8]) -> Vec<&'a [u8]> {
    let [groups, words] =
        [GROUPS_BY_WORD, WORDS_BY_GROUP].map(|kind| PairSet { table, kind, owner: index });
    let all = groups.partners(word).flat_map(|group| words.partners(group).take(CLAUSES_MAX + 2));
    all.collect::<BTreeSet<_>>().into_iter().collect()
}

/// FT.SYNUPDATE.
pub(crate) fn add_synonyms(
    table: &Table,
    index: &[u8],
    group: &[u8],
    words: &[&[u8]],
) -> search::Result<Vec<Edit>> {
    check_lengths(words.iter().chain([&group]))?;
    check_bytes(words.iter().map(|word| 2 * (PAIR_BYTES + word.len() + group.len())).sum())?;
    let words = Vec::from_iter(words.iter().map(|word| lowercase(word)));
    let set = |kind| PairSet { table, kind, owner: index };
    let mut edits = set(GROUPS_BY_WORD).edits(words.iter().map(|word| (&word[..], group)), true);
    edits.extend(set(WORDS_BY_GROUP).edits(words.iter().map(|word| (group, &word[..])), true));
    check_room(table, edits)
}

/// FT.DICTADD and FT.DICTDEL.
pub(crate) fn edit_dictionary(
    table: &Table,
    name: &[u8],
    words: &[&[u8]],
    adds: bool,
) -> search::Result<Vec<Edit>> {
    check_lengths(words.iter().filter(|_| adds).chain([&name]))?;
    let words = words.iter().filter(|word| !word.is_empty());
    check_bytes(words.clone().filter(|_| adds).map(|word| PAIR_BYTES + 2 * word.len()).sum())?;
    let pairs = Vec::from_iter(words.map(|word| (lowercase(word), *word)));
    let set = PairSet { table, kind: DICTIONARY, owner: name };
    check_room(table, set.edits(pairs.iter().map(|(folded, word)| (&folded[..], *word)), adds))
}

/// The number of pairs that edits add or remove.
pub(crate) fn changed_count(table: &Table, edits: &[Edit]) -> usize {
    let count = |record: Option<&Bytes>| record.map_or(0, |it| pairs_in(it).count());
    edits.iter().map(|(name, new)| count(table.get(name)).abs_diff(count(new.as_ref()))).sum()
}

/// The commands that create the synonyms and dictionaries of a table.
pub(crate) fn commands(table: &Table) -> Vec<Vec<&[u8]>> {
    let mut commands = Vec::new();
    for (name, record) in table.iter() {
        match &name[..] {
            [DICTIONARY, _, owner @ ..] => {
                let words = pairs_in(record).map(|(_, word)| word);
                commands.push([b"FT.DICTADD", owner].into_iter().chain(words).collect());
            }
            [WORDS_BY_GROUP, _, index @ ..] => {
                for group in Vec::from_iter(pairs_in(record)).chunk_by(|a, b| a.0 == b.0) {
                    // The option keeps a first word of that name from being read as the option.
                    let head = [b"FT.SYNUPDATE", index, group[0].0, b"SKIPINITIALSCAN"];
                    commands.push(head.into_iter().chain(group.iter().map(|it| it.1)).collect());
                }
            }
            _ => {}
        }
    }
    commands
}

/// The first bytes of a pair, with a zero between its words.
fn head_of((first, second): &Pair<'_>) -> u128 {
    let (mut head, mut len) = ([0; 16], 0);
    for word in [first, &[0][..], second] {
        let count = word.len().min(head.len() - len);
        head[len..len + count].copy_from_slice(&word[..count]);
        len += count;
    }
    u128::from_be_bytes(head)
}

fn part_of(word: &[u8]) -> u8 {
    (murmur64a(word, 0) % u64::from(PART_COUNT)) as u8
}

fn check_lengths<'w>(mut words: impl Iterator<Item = &'w &'w [u8]>) -> search::Result<()> {
    match words.all(|word| word.len() <= PATTERN_BYTES_MAX) {
        true => Ok(()),
        false => Err(format!("A word or name is limited to {PATTERN_BYTES_MAX} bytes")),
    }
}

fn check_room(table: &Table, edits: Vec<Edit>) -> search::Result<Vec<Edit>> {
    let is_set = |name: &[u8]| matches!(name, [DICTIONARY | GROUPS_BY_WORD | WORDS_BY_GROUP, ..]);
    let bytes: usize = table.iter().filter(|it| is_set(it.0)).map(|it| it.1.len()).sum();
    let len = |record: Option<&Bytes>| record.map_or(0, |it| it.len());
    let replaced: usize = edits.iter().map(|(name, _)| len(table.get(name))).sum();
    let wanted = bytes - replaced + edits.iter().map(|(_, new)| len(new.as_ref())).sum::<usize>();
    check_bytes(wanted).map(|()| edits)
}

fn check_bytes(wanted: usize) -> search::Result<()> {
    match wanted <= BYTES_MAX {
        true => Ok(()),
        false => Err(format!(
            "Synonyms and dictionaries are limited to {BYTES_MAX} bytes, and this needs {wanted}"
        )),
    }
}
