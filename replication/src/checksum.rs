//! CRC-32C of the frames and log records that every write produces. Most of them are short. The
//! library spends about a hundred instructions a call on preparing three interleaved streams, which
//! only long inputs use.
//!
//! JUSTIFICATION: a call of code for a processor feature that the build does not assume is unsafe.

/// The length from which the library interleaves streams, and is faster.
#[cfg(any(target_arch = "x86_64", test))]
const LONG_BYTES_MIN: usize = 768;

/// Continues `crc` over `bytes`, with the same result as [`crc32c::crc32c_append`].
#[inline]
#[allow(unsafe_code)]
pub(crate) fn append(crc: u32, bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if bytes.len() < LONG_BYTES_MIN && is_x86_feature_detected!("sse4.2") {
        // SAFETY: the processor has the feature that `append_short` is compiled for.
        return unsafe { append_short(crc, bytes) };
    }
    crc32c::crc32c_append(crc, bytes)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
fn append_short(crc: u32, bytes: &[u8]) -> u32 {
    use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u32, _mm_crc32_u64};

    let (words, mut rest) = bytes.as_chunks::<8>();
    let mut state = u64::from(!crc);
    for word in words {
        state = _mm_crc32_u64(state, u64::from_le_bytes(*word));
    }
    let mut state = state as u32;
    if let Some((half, tail)) = rest.split_first_chunk::<4>() {
        state = _mm_crc32_u32(state, u32::from_le_bytes(*half));
        rest = tail;
    }
    for byte in rest {
        state = _mm_crc32_u8(state, *byte);
    }
    !state
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equals_the_library_at_every_length_and_alignment() {
        let bytes: Vec<u8> = (0..LONG_BYTES_MIN + 24).map(|at| (at * at / 3 + 7) as u8).collect();
        for start in 0..8 {
            for end in start..=bytes.len() {
                let (crc, part) = ((end as u32).wrapping_mul(0x9e37_79b9), &bytes[start..end]);
                assert_eq!(append(crc, part), crc32c::crc32c_append(crc, part), "{start}..{end}");
            }
        }
        assert_eq!(append(0, b"123456789"), 0xe306_9283);
    }
}
