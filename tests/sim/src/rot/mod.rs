//! Bit rot: flips a bit in every byte of a small data directory, one at a time. The byte's position
//! determines the expected result: startup fails naming the file and offset, or the data is intact.
//! Only the last record of an unsealed log may be mistaken for a torn write, since no later record
//! marks it durable; then only its entry is lost.
//!
//! This covers all bytes of blocks that hold data. In unwritten zero blocks it covers one byte per
//! sector: a record starts a block with four non-zero bytes, and a header with eight, so no single
//! flip can create either. The default run only samples the padding, which is most of each block.
//!
//! - [`image`]: the directory. [`map`]: the purpose of each byte. [`directory`]: the same test on
//!   real files, including those that the simulator lacks.

mod directory;
mod image;
mod map;

use std::collections::BTreeMap;

use image::{Ending, Image};
use map::{Flip, Kind, flips, flips_thinned};

/// Sampling interval in padding. `QUORING_EVERY_BYTE` flips all of it.
const PADDING_STEP: usize = 31;

/// How many flips had each outcome.
type Counts = BTreeMap<&'static str, usize>;

/// Checks that each flip has the outcome expected for its position.
fn check(image: &Image, flips: &[Flip]) -> Counts {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let parts = flips.chunks(flips.len().div_ceil(threads));
    let counted = std::thread::scope(|scope| {
        let count = |part: &[Flip]| {
            let mut counts = Counts::new();
            for flip in part {
                *counts.entry(check_one(image, flip)).or_default() += 1;
            }
            counts
        };
        let threads: Vec<_> = parts.map(|part| scope.spawn(move || count(part))).collect();
        threads.into_iter().map(|thread| thread.join()).collect::<Vec<_>>()
    });
    let mut sum = Counts::new();
    for counts in counted {
        // The thread's panic has printed the cause.
        let counts = counts.expect("every flip has the outcome that it should");
        for (outcome, count) in counts {
            *sum.entry(outcome).or_default() += count;
        }
    }
    sum
}

/// Asserts the flip's outcome, and returns its label.
fn check_one(image: &Image, flip: &Flip) -> &'static str {
    match (&flip.kind, image.recover_with(flip)) {
        (Kind::Needed { start }, Err(text)) => {
            let expected = format!("{} is corrupt at offset {start}:", flip.file.name());
            assert!(text.contains(&expected), "{flip:?}: {text}");
            "refused"
        }
        (Kind::Needed { .. }, Ok((state, _))) if flip.is_summarized(&image.disk) => {
            assert_eq!(state, image.whole, "{flip:?}");
            "skipped"
        }
        (Kind::Needed { .. }, Ok(_)) => panic!("{flip:?} went unnoticed"),
        (_, Err(text)) => panic!("{flip:?} was refused: {text}"),
        (Kind::Last { core }, Ok((state, _))) => {
            assert_eq!(state, image.without_last(*core), "{flip:?}");
            "last"
        }
        (kind, Ok((state, damaged))) => {
            assert_eq!(state, image.whole, "{flip:?}");
            match kind {
                Kind::Newest => {
                    assert_eq!(damaged, [flip.file.name()], "{flip:?}");
                    "repaired"
                }
                // Startup reads only the two ends of the older checkpoint.
                Kind::Older => "older",
                Kind::Seal => "seal",
                _ => {
                    assert!(damaged.is_empty(), "{flip:?}: {damaged:?}");
                    "unused"
                }
            }
        }
    }
}

#[test]
#[ignore = "a long search"]
fn a_flip_at_any_byte_after_an_orderly_stop_is_repaired_or_refused() {
    let image = Image::small(Ending::Stopped);
    let mut flips = flips(&image);
    if std::env::var_os("QUORING_EVERY_BYTE").is_none() {
        let mut disk = image.disk.copy();
        flips.retain(|flip| flip.at.is_multiple_of(PADDING_STEP) || !flip.is_in_padding(&mut disk));
    }
    let counts = check(&image, &flips);
    for (outcome, minimum) in [("refused", 2_000), ("repaired", 2_000), ("seal", 144)] {
        assert!(counts.get(outcome).is_some_and(|count| *count >= minimum), "{counts:?}");
    }
    assert!(!counts.contains_key("last"), "{counts:?}");
}

#[test]
#[ignore = "a long search"]
fn a_flip_at_any_byte_after_a_kill_costs_the_last_record_at_most() {
    let image = Image::small(Ending::Killed);
    // The other test covers checkpoints and unused bytes.
    let needed = |flip: &Flip| flip.file.is_log() && flip.kind != Kind::Unused;
    let flips: Vec<Flip> = flips(&image).into_iter().filter(needed).collect();
    let counts = check(&image, &flips);
    for (outcome, minimum) in [("refused", 2_000), ("last", 144)] {
        assert!(counts.get(outcome).is_some_and(|count| *count >= minimum), "{counts:?}");
    }
}

/// Logs of several segments, of which some were used before, and large values cut into parts.
#[test]
#[ignore = "a long search"]
fn a_flip_in_a_long_log_is_refused() {
    let image = Image::long();
    let counts = check(&image, &flips_thinned(&image, 241));
    assert!(counts.get("refused").is_some_and(|count| *count >= 300), "{counts:?}");
}
