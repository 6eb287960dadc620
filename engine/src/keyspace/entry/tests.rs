use super::*;

fn text(entry: &Entry) -> Vec<u8> {
    match entry.try_value().unwrap() {
        ValueRef::Integer(integer) => integer.to_string().into_bytes(),
        ValueRef::Embedded(bytes) => bytes.to_vec(),
        ValueRef::Raw(bytes) => bytes.to_vec(),
        _ => panic!("no string"),
    }
}

/// Checks random changes of a string's encoding against a simple model.
#[test]
fn strings_keep_key_value_and_expiry_in_every_form() {
    let mut rng = crate::rng::Rng::new(7);
    for round in 0..2_000u64 {
        let key: Vec<u8> = (0..rng.below(40)).map(|i| i as u8).collect();
        let mut value = random_text(&mut rng);
        let mut at_ms = (round % 2 == 0).then_some(round as i64);
        let mut entry = Entry::string(&key, &value, at_ms);
        entry.set_access(round as u32 & 0xff_ffff);
        for _ in 0..8 {
            match rng.below(4) {
                0 => {
                    value = random_text(&mut rng);
                    drop(entry.set_string(&value).old);
                }
                1 => {
                    at_ms = (rng.below(2) == 0).then(|| rng.next_u64() as i64);
                    entry.set_expires_at_ms(at_ms);
                }
                2 => {
                    value.push(b'x');
                    entry.raw_string_mut().unwrap().extend_from_slice(b"x");
                }
                _ => {
                    value = b"12".to_vec();
                    entry.replace_value(Value::Integer(12));
                }
            }
            assert_eq!((entry.key(), entry.expires_at_ms()), (&key[..], at_ms));
            assert_eq!(text(&entry), value);
            assert_eq!(entry.access(), round as u32 & 0xff_ffff);
        }
    }
}

fn random_text(rng: &mut crate::rng::Rng) -> Vec<u8> {
    match rng.below(4) {
        0 => (rng.next_u64() as i64).to_string().into_bytes(),
        1 => vec![b'a'; rng.below(64) as usize],
        2 => vec![b'b'; rng.below(600) as usize],
        _ => Vec::new(),
    }
}

#[test]
fn a_short_string_costs_one_allocation() {
    let entry = Entry::string(b"key:000000000042", b"0123456789abcdef", None);
    assert_eq!(entry.allocated_bytes(), 40);
}

#[test]
fn strings_of_every_length_around_the_embedded_ones_keep_their_kind() {
    let mut entry = Entry::string(b"key", b"", Some(7));
    for len in (0..300).chain((0..300).rev()) {
        entry.set_string(&vec![b'x'; len]);
        assert_eq!((text(&entry), entry.key()), (vec![b'x'; len], &b"key"[..]));
        let is_embedded = matches!(entry.try_value().unwrap(), ValueRef::Embedded(_));
        assert_eq!(is_embedded, len <= EMBEDDED_STRING_BYTES_MAX);
    }
}

/// Checks hashes near the embedding limit against a list of pairs.
#[test]
fn hashes_keep_their_pairs_and_their_account_in_both_places() {
    let limits = crate::value::limits::EncodingLimits::default();
    let (hasher, mut rng) = (crate::hash::Hasher64::new([1, 2, 3, 4]), Rng::new(9));
    for round in 0..200 {
        let key = vec![b'k'; rng.below(40) as usize];
        let mut entry = Entry::new(&key, Value::Hash(Hash::new()), None);
        entry.set_access(round);
        let (mut model, mut bytes) = (Vec::<([u8; 1], Vec<u8>)>::new(), entry.memory_bytes());
        for _ in 0..60 {
            let (field, value) = ([rng.below(9) as u8], vec![b'v'; rng.below(64) as usize]);
            let mut copy = entry.copy_embedded_hash();
            let before = entry.try_value().unwrap().memory_bytes() as isize;
            let held = copy.as_mut().map_or_else(|| entry.value_mut(), Value::as_mut);
            let ValueMut::Hash(hash) = held else { panic!("no hash") };
            if rng.below(3) == 0 {
                hash.delete(&field);
                model.retain(|pair| pair.0 != field);
            } else {
                hash.set(&field, &value, &limits, &hasher);
                match model.iter_mut().find(|pair| pair.0 == field) {
                    Some(pair) => pair.1 = value,
                    None => model.push((field, value)),
                }
            }
            let changed = hash.memory_bytes() as isize - before;
            let at_ms = (rng.below(4) == 0).then_some(7);
            let grown = changed + entry.store_hash(copy) + entry.set_expires_at_ms(at_ms);
            bytes = bytes.wrapping_add_signed(grown);
            assert_eq!((entry.key(), entry.access()), (&key[..], round));
            assert_eq!((entry.expires_at_ms(), entry.memory_bytes()), (at_ms, bytes));
            let ValueRef::Hash(hash) = entry.try_value().unwrap() else { panic!("no hash") };
            assert!(hash.iter().eq(model.iter().map(|(field, value)| (&field[..], &value[..]))));
            let packed_bytes = 2 + model.iter().map(|pair| 3 + pair.1.len()).sum::<usize>();
            assert_eq!(hash.memory_bytes() == 0, packed_bytes <= EMBEDDED_HASH_BYTES_MAX);
            assert!(packed_bytes <= hash.plain_bytes());
        }
    }
}

#[test]
fn hash_of_five_fields_costs_one_allocation() {
    let mut fixture = crate::command::testing::Fixture::new(1);
    for field in ["name", "mail", "city", "plan", "seen"] {
        fixture.run(&format!("HSET user:0000000042 {field} 12345678"));
    }
    // Header, key, length, count, and ten items with a length each; then the table's share.
    let bytes = 8 + 15 + 1 + 2 + 5 * (5 + 9) + 11;
    assert_eq!(fixture.run("MEMORY USAGE user:0000000042"), format!(":{bytes}\r\n"));
}
