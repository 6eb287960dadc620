use super::*;
use crate::checkpoint::encrypted::{FileEncryptor, PlainFile};
use crate::checkpoint::file::{FileError, PAGE_BYTES};
use crate::ids::{Incarnation, Index, ShardId, Term};
use crate::log::envelope::Decryptor;
use crate::log::record::{HEADER_BYTES, RecordHeader};
use crate::log::{EntryRef, LogIdentity, LogOperation, LogWriter, Tail};

const LOG: LogIdentity = LogIdentity { cluster: 5, node: 6, core: 7 };

fn key(number: u8) -> DataKey {
    DataKey { id: KeyId(number.into()), bytes: [number; 32], made_s: 0 }
}

fn keyring() -> Keyring {
    Keyring::new([9; 32], [key(1)])
}

/// The expected bytes are those of HKDF and AESGCM in Python's `cryptography`.
#[test]
fn test_vector() {
    let (cipher, mut stored) = (Cipher::derive(&key(1), [2; 16], &[b"checkpoint"]), Vec::new());
    chunks::encrypt(&cipher, 7, b"hello", true, &mut stored);
    let hex: String = stored.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, "aa87e4dcb0b58c3c80b46109988cdafd1bd71c5cc4");
}

fn encrypt_file(plain: &[u8], pages_at_once: usize) -> Vec<u8> {
    let (mut encryptor, mut file) = (FileEncryptor::new(&keyring()), Vec::new());
    let mut parts = plain.chunks(pages_at_once * PAGE_BYTES).peekable();
    while let Some(pages) = parts.next() {
        let (offset, buffer) = encryptor.write(pages, parts.peek().is_none());
        assert!(offset == file.len() as u64 && !buffer.is_empty() && buffer.room() == 0);
        file.extend_from_slice(buffer.bytes());
    }
    file
}

fn decrypt_file(file: &[u8], keyring: &Keyring) -> Result<Vec<u8>, FileError> {
    let mut file = PlainFile::open(file, keyring)?;
    let mut plain = vec![0; file.size_bytes() as usize];
    // The end first, as a reader of checkpoints does.
    for (at, part) in plain.chunks_mut(5000).enumerate().rev() {
        file.read(at as u64 * 5000, part)?;
    }
    Ok(plain)
}

fn pages(count: usize) -> Vec<u8> {
    (0..count * PAGE_BYTES).map(|at| (at % 251) as u8).collect()
}

/// 255 pages are exactly 256 chunks.
#[test]
fn files_of_any_length_come_back() {
    for (count, at_once) in [(2, 1), (3, 2), (254, 64), (255, 1), (255, 64), (256, 255), (511, 7)] {
        let plain = pages(count);
        assert!(decrypt_file(&encrypt_file(&plain, at_once), &keyring()) == Ok(plain), "{count}");
    }
}

#[test]
fn flipped_cut_and_swapped_chunks_are_refused() {
    let (file, page) = (encrypt_file(&pages(4), 2), PAGE_BYTES);
    let changed =
        |at: usize| Err(FileError::Cipher { offset: at as u64, error: CipherError::Changed });
    for at in (page..file.len()).step_by(97) {
        let mut flipped = file.clone();
        flipped[at] ^= 1 << (at % 8);
        assert_eq!(decrypt_file(&flipped, &keyring()), changed(at / page * page));
    }
    assert_eq!(decrypt_file(&file[..5 * page], &keyring()), changed(4 * page));
    let swapped =
        [&file[..page], &file[2 * page..3 * page], &file[page..2 * page], &file[3 * page..]];
    assert_eq!(decrypt_file(&swapped.concat(), &keyring()), changed(2 * page));
    let error = CipherError::UnknownKey(KeyId(1));
    let other = Keyring::new([9; 32], [key(2)]);
    assert_eq!(decrypt_file(&file, &other), Err(FileError::Cipher { offset: 0, error }));
}

/// The bytes of one write with these payloads. `between` runs after each.
fn write_log(keyring: &Keyring, payloads: &[&[u8]], between: impl Fn()) -> Vec<u8> {
    let tail = Tail { segment: 1, offset: 4096, segment_bytes: 1 << 20, ..Tail::default() };
    let mut log = LogWriter::new(LOG, keyring, 1 << 20, tail, Incarnation(1));
    for (index, payload) in (1..).zip(payloads) {
        let shard = ShardId(0);
        let term = Term(1);
        let index = Index(index);
        let decided = Index(0);
        log.append(EntryRef { shard, term, index, decided, transaction: None, payload });
        between();
    }
    match log.poll_operation() {
        Some(LogOperation::Write { buffer, .. }) => buffer.bytes().to_vec(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn records_are_bound_to_their_headers_and_logs() {
    let bytes = write_log(&keyring(), &[b"canary"], || {});
    assert!(!bytes.windows(6).any(|window| window == b"canary"));
    let (header, stored, _) = RecordHeader::read(&bytes, LOG.checksum_start()).unwrap();
    let open =
        |log, header| Decryptor::new(log, &keyring()).payload(&header, stored).map(Vec::from);
    assert_eq!(open(LOG, header), Ok(b"canary".to_vec()));
    assert_eq!(open(LogIdentity { core: 8, ..LOG }, header), Err(CipherError::Changed));
    assert_eq!(open(LOG, RecordHeader { decided: Index(1), ..header }), Err(CipherError::Changed));
    assert_eq!(open(LOG, RecordHeader { is_encrypted: false, ..header }), Err(CipherError::Plain));
}

#[test]
fn rotation_counts_from_the_next_record() {
    let keyring = keyring();
    let bytes = write_log(&keyring, &[b"one", b"two"], || keyring.add(key(2)));
    let (mut rest, mut decryptor) = (&bytes[..], Decryptor::new(LOG, &keyring));
    for (id, plain) in [(1, b"one"), (2, b"two")] {
        let (header, stored, _) = RecordHeader::read(rest, LOG.checksum_start()).unwrap();
        assert_eq!(Label::split(stored).unwrap().0.key, KeyId(id));
        assert_eq!(decryptor.payload(&header, stored), Ok(&plain[..]));
        rest = &rest[HEADER_BYTES + stored.len()..];
    }
}
