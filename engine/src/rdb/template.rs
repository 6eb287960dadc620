//! The hash templates of Redis 8.10: all field names, then all values. They become plain hashes.
//!
//! A payload has its own names. A file has each list of names once, and hashes refer to it by id.

use std::collections::BTreeMap;

use super::input::Input;
use super::packed::{Container, Packed};
use super::walk::{Item, Visit, read_counted};
use super::{Encoding, REDIS_8_10, RdbError, Result, kind, require};

/// The forms of a payload's names.
const PACKED_NAMES: u8 = 0;
const PLAIN_NAMES: u8 = 1;

const PART: &str = "hash template";

/// The templates of one file, still encoded.
#[derive(Default)]
pub struct Templates(BTreeMap<u64, Vec<u8>>);

impl Templates {
    pub fn add(&mut self, id: u64, names: &[u8]) -> Result<()> {
        require(self.0.insert(id, names.to_vec()).is_none(), PART)
    }

    /// Reads a hash that refers to a template, and returns it with its own names, in the updated
    /// `encoding`. Reads nothing of any other value.
    pub fn resolve(
        &self,
        input: &mut Input<'_>,
        encoding: &mut Encoding,
    ) -> Result<Option<Vec<u8>>> {
        let (id, kind) = match encoding.kind {
            _ if !encoding.is_since(REDIS_8_10) => return Ok(None),
            kind::TEMPLATE_PLAIN_BY_ID => (input.length()?, kind::TEMPLATE_PLAIN),
            kind::TEMPLATE_PACKED_BY_ID => {
                let id = Packed::open(Container::Listpack, &input.clone().string()?)?.integer()?;
                (id as u64, kind::TEMPLATE_PACKED)
            }
            _ => return Ok(None),
        };
        let names = self.0.get(&id).ok_or(RdbError::Malformed(PART))?;
        let count = if kind == kind::TEMPLATE_PLAIN { Input::new(names, 0).length()? } else { 1 };
        let start = input.rest();
        (0..count).try_for_each(|_| input.skip_string().map(drop))?;
        encoding.kind = kind;
        Ok(Some([&[PLAIN_NAMES], &names[..], &start[..start.len() - input.rest().len()]].concat()))
    }
}

/// Reads a count and that many names, without decoding them.
pub(crate) fn names<'a>(input: &mut Input<'a>) -> Result<&'a [u8]> {
    let start = input.rest();
    require(input.clone().length()? > 0, PART)?;
    read_counted(input, |input| input.skip_string().map(drop))?;
    Ok(&start[..start.len() - input.rest().len()])
}

pub(super) fn walk(input: &mut Input<'_>, kind: u8, visit: Visit<'_>) -> Result<()> {
    let (form, mut name_input) = (input.byte()?, input.clone());
    match form {
        PACKED_NAMES => _ = input.skip_string()?,
        PLAIN_NAMES => _ = names(input)?,
        _ => return Err(RdbError::Malformed(PART)),
    }
    let bytes = (kind == kind::TEMPLATE_PACKED).then(|| input.string()).transpose()?;
    let mut values = bytes.as_ref().map(|it| Packed::open(Container::Listpack, it)).transpose()?;
    let _id = values.as_mut().map(Packed::integer).transpose()?;
    let mut field = |name: &[u8]| match &mut values {
        Some(values) => visit(Item::Field { name, value: &values.text()?, deadline_ms: None }),
        None => visit(Item::Field { name, value: &input.string()?, deadline_ms: None }),
    };
    if form == PLAIN_NAMES {
        read_counted(&mut name_input, |names| field(&names.string()?))?;
    } else {
        let bytes = name_input.string()?;
        let mut names = Packed::open(Container::Listpack, &bytes)?;
        while names.has_more()? {
            field(&names.text()?)?;
        }
    }
    values.map_or(Ok(()), |values| require(!values.has_more()?, PART))
}
