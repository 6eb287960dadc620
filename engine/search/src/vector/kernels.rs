//! The inner loops of vector search: AVX2 where the processor has it, NEON, or portable code.
//!
//! Invariant: all versions give the same bits. Sums have a fixed order, and nothing is fused.
//!
//! JUSTIFICATION: code for a processor feature is called through `unsafe`. No safe loop compiles to
//! the byte shuffle, which scans codes over ten times faster than scalar lookups.
#![allow(unsafe_code)]

use super::from_bf16;

/// The codes that are scanned together.
pub(super) const LANES: usize = 32;

/// For four dimensions. As codes, byte `n` has the bits of lane `n`, and above them those of lane
/// `n + 16`. As a table, it has a value for each combination of four bits.
pub(super) type Group = [u8; 16];

/// So many table values fit a sum of 16 bits.
const GROUPS_PER_SUM_MAX: usize = 256;

/// The sign that each of a group's dimensions has in each combination of bits.
const SIGNS: [[f32; 16]; 4] = {
    let (mut signs, mut at) = ([[-1.0; 16]; 4], 0);
    while at < 64 {
        if (at % 16) >> (at / 16) & 1 == 1 {
            signs[at / 16][at % 16] = 1.0;
        }
        at += 1;
    }
    signs
};

/// Compiles a function a second time for AVX2. Only the calls that it inlines profit.
macro_rules! vectorized {
    ($($(#[$doc:meta])* $vis:vis fn $name:ident($($arg:ident: $type:ty),*) $(-> $result:ty)?
        $body:block)*) => {$(
        $(#[$doc])*
        $vis fn $name($($arg: $type),*) $(-> $result)? {
            #[cfg(target_arch = "x86_64")]
            if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("popcnt") {
                #[target_feature(enable = "avx2,popcnt")]
                fn wide($($arg: $type),*) $(-> $result)? $body
                // SAFETY: the processor has the features that `wide` is compiled for.
                return unsafe { wide($($arg),*) };
            }
            $body
        }
    )*};
}

vectorized! {
    pub fn dot(a: &[f32], b: &[f32]) -> f32 {
        sum(a, b, |a, b| a * b)
    }

    /// The number of bits that differ.
    pub fn hamming_distance(a: &[[u32; 2]], b: &[[u32; 2]]) -> u32 {
        let word = |halves: &[u32; 2]| bytemuck::cast::<_, u64>(*halves);
        a.iter().zip(b).map(|(a, b)| (word(a) ^ word(b)).count_ones()).sum()
    }

    pub(crate) fn squared_distance(a: &[f32], b: &[f32]) -> f32 {
        sum(a, b, |a, b| (a - b) * (a - b))
    }

    pub(crate) fn dot_bf16(a: &[f32], b: &[u16]) -> f32 {
        sum(a, b, |a, b| a * from_bf16(b))
    }

    pub(crate) fn squared_distance_bf16(a: &[f32], b: &[u16]) -> f32 {
        sum(a, b, |a, b| (a - from_bf16(b)) * (a - from_bf16(b)))
    }

    /// Of the residual `a - b`: its L1 norm, and the product of its signs with `b`.
    pub(crate) fn residual_sums(a: &[f32], b: &[u16]) -> (f32, f32) {
        let signed = |a, b| if a > from_bf16(b) { from_bf16(b) } else { -from_bf16(b) };
        (sum(a, b, |a, b| (a - from_bf16(b)).abs()), sum(a, b, signed))
    }

    /// Writes the signs of the residual `a - b` into one lane of a block.
    pub(crate) fn set_signs(a: &[f32], b: &[u16], block: &mut [Group], lane: usize) {
        let parts = a.as_chunks::<LANES>().0.iter().zip(b.as_chunks::<LANES>().0);
        for ((a, b), groups) in parts.zip(block.as_chunks_mut::<{ LANES / 4 }>().0) {
            let mut signs = [0; LANES];
            for at in 0..LANES {
                signs[at] = u8::from(a[at] > from_bf16(b[at]));
            }
            for (group, four) in groups.iter_mut().zip(signs.as_chunks().0) {
                // The product gathers the low bits of the four bytes in its top byte.
                let bits = u32::from_le_bytes(*four).wrapping_mul(0x0102_0408) >> 24;
                set_bits(group, lane, bits as u8);
            }
        }
    }

    /// Applies a fixed orthogonal transform, which spreads each value over all dimensions. It is
    /// two rounds of sign flips and a Hadamard transform, in a form that suits any even length.
    pub(crate) fn rotate(values: &mut [f32]) {
        let (mut other, passes) = (values.to_vec(), values.len().ilog2() / 2);
        for seed in [0x9e37_79b9_u32, 0x85eb_ca6b] {
            let scale = 1.0 / (1 << passes) as f32;
            for (at, value) in (1..u32::MAX).zip(values.iter_mut()) {
                let hash = at.wrapping_mul(seed);
                let sign = (hash ^ hash >> 15).wrapping_mul(0xc2b2_ae35) & 1 << 31;
                *value = f32::from_bits(value.to_bits() ^ sign) * scale;
            }
            for _ in 0..passes {
                butterfly(values, &mut other);
                butterfly(&other, values);
            }
        }
    }

    /// Sums the magnitudes whose signs agree with each combination of bits, times `scale`.
    pub(crate) fn fill_tables(values: &[[f32; 4]], scale: f32, tables: &mut [Group]) {
        for (table, [a, b, c, d]) in tables.iter_mut().zip(values) {
            let four = [a * scale, b * scale, c * scale, d * scale];
            for bits in 0..16 {
                let term = |at: usize| four[at] * SIGNS[at][bits];
                let positive = |it: f32| if it > 0.0 { it } else { 0.0 };
                let total = (positive(term(0)) + positive(term(1)))
                    + (positive(term(2)) + positive(term(3)));
                // Adding 2^23 leaves the rounded number in the low bits.
                table[bits] = (total + 8_388_608.0).to_bits() as u8;
            }
        }
    }

    /// Computes `weight * offset + slope * (scale * sum + shift)` in each lane, where `sum` adds up
    /// the table values of the code. Returns a bit for each result below `bound`. The second block
    /// is prefetched.
    pub(crate) fn estimate(
        blocks: [&[Group]; 2], tables: &[Group], factors: &[[f32; LANES]; 2], terms: [f32; 4],
        out: &mut [f32; LANES]
    ) -> u32 {
        let ([weight, scale, shift, bound], [offsets, slopes]) = (terms, factors);
        let mut sums = [0.0; LANES];
        for at in (0..tables.len()).step_by(GROUPS_PER_SUM_MAX) {
            let end = tables.len().min(at + GROUPS_PER_SUM_MAX);
            let more = look_up(&blocks[0][at..end], &tables[at..end], &blocks[1][at..end]);
            (0..LANES).for_each(|lane| sums[lane] += f32::from(more[lane]));
        }
        (0..LANES).fold(0, |below, lane| {
            out[lane] = weight * offsets[lane] + slopes[lane] * (scale * sums[lane] + shift);
            below | u32::from(out[lane] < bound) << lane
        })
    }
}

/// The dot product of at most 65,536 bytes, none of which is -128.
#[inline]
pub fn dot_bytes(a: &[i8], b: &[i8]) -> i32 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the processor has AVX2.
        return unsafe { dot_bytes_avx2(a, b) };
    }
    dot_bytes_portably(a, b)
}

#[inline(always)]
fn dot_bytes_portably(a: &[i8], b: &[i8]) -> i32 {
    a.iter().zip(b).map(|(a, b)| i32::from(*a) * i32::from(*b)).sum()
}

/// The instruction multiplies unsigned bytes by signed ones, so the signs of `a` move to `b`.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn dot_bytes_avx2(a: &[i8], b: &[i8]) -> i32 {
    use std::arch::x86_64::*;
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<32>(), b.as_chunks::<32>());
    let mut sums = _mm256_setzero_si256();
    for (a, b) in a.iter().zip(b) {
        let (a, b) = (bytemuck::cast(*a), bytemuck::cast(*b));
        let pairs = _mm256_maddubs_epi16(_mm256_abs_epi8(a), _mm256_sign_epi8(b, a));
        sums = _mm256_add_epi32(sums, _mm256_madd_epi16(pairs, _mm256_set1_epi16(1)));
    }
    bytemuck::cast::<_, [i32; 8]>(sums).iter().sum::<i32>() + dot_bytes_portably(a_rest, b_rest)
}

#[inline(always)]
pub(super) fn set_bits(group: &mut Group, lane: usize, bits: u8) {
    let (byte, shift) = (&mut group[lane % 16], lane / 16 * 4);
    *byte = *byte & !(15 << shift) | bits << shift;
}

/// Asks the processor to load the memory of `items`.
#[inline]
pub fn prefetch<T>(items: &[T]) {
    let (start, bytes) = (items.as_ptr().cast::<i8>(), size_of_val(items));
    (0..bytes).step_by(64).for_each(|offset| prefetch_line(start.wrapping_add(offset)));
    // Unless the items are aligned, they may reach into one more line.
    if bytes > align_of::<T>() {
        prefetch_line(start.wrapping_add(bytes - 1));
    }
}

#[inline(always)]
fn prefetch_line(_address: *const i8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch is a hint, and reads nothing.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(_address)
    };
}

#[inline(always)]
fn sum<T: Copy>(a: &[f32], b: &[T], term: impl Fn(f32, T) -> f32) -> f32 {
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<LANES>(), b.as_chunks::<LANES>());
    let mut sums = [0.0; LANES];
    for (a, b) in a.iter().zip(b) {
        for lane in 0..LANES {
            sums[lane] += term(a[lane], b[lane]);
        }
    }
    a_rest.iter().zip(b_rest).fold(total(&sums), |total, (a, b)| total + term(*a, *b))
}

/// If it were inlined, the compiler would narrow the vectors of the loop before it.
#[inline(never)]
fn total(sums: &[f32; LANES]) -> f32 {
    let add = |a: [f32; 4], b: [f32; 4]| [a[0] + b[0], a[1] + b[1], a[2] + b[2], a[3] + b[3]];
    let [a, b, c, d, e, f, g, h] = bytemuck::cast(*sums);
    let four = add(add(add(a, b), add(c, d)), add(add(e, f), add(g, h)));
    (four[0] + four[1]) + (four[2] + four[3])
}

#[inline(always)]
fn butterfly(from: &[f32], to: &mut [f32]) {
    let (low, high) = from.split_at(from.len() / 2);
    for ((a, b), pair) in low.iter().zip(high).zip(to.as_chunks_mut::<2>().0) {
        *pair = [a + b, a - b];
    }
}

#[inline(always)]
fn look_up(codes: &[Group], tables: &[Group], ahead: &[Group]) -> [u16; LANES] {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the processor has AVX2.
        return unsafe { look_up_avx2(codes, tables, ahead) };
    }
    prefetch(ahead);
    #[cfg(target_arch = "aarch64")]
    if std::arch::is_aarch64_feature_detected!("neon") {
        // SAFETY: the processor has NEON.
        return unsafe { look_up_neon(codes, tables) };
    }
    look_up_portably(codes, tables)
}

fn look_up_portably(codes: &[Group], tables: &[Group]) -> [u16; LANES] {
    std::array::from_fn(|lane| {
        let table_value = |(code, table): (&Group, &Group)| {
            u16::from(table[usize::from(code[lane % 16] >> (lane / 16 * 4) & 15)])
        };
        codes.iter().zip(tables).map(table_value).sum()
    })
}

/// Takes four groups a step. Pairs of bytes are added as words, and separated at the end.
///
/// It avoids `map`, into which the compiler cannot inline a closure that has the feature.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
#[inline]
fn look_up_avx2(codes: &[Group], tables: &[Group], ahead: &[Group]) -> [u16; LANES] {
    use std::arch::x86_64::*;
    let mut sums = [[_mm256_setzero_si256(); 2]; 2];
    let steps = codes.as_chunks::<4>().0.iter().zip(tables.as_chunks::<4>().0);
    for ((codes, tables), ahead) in steps.zip(ahead.as_chunks::<4>().0) {
        prefetch_line(ahead.as_ptr().cast());
        let codes: [__m256i; 2] = bytemuck::cast(*codes);
        let tables: [__m256i; 2] = bytemuck::cast(*tables);
        for at in 0..2 {
            for (half, bits) in [(0, codes[at]), (1, _mm256_srli_epi16::<4>(codes[at]))] {
                let bits = _mm256_and_si256(bits, _mm256_set1_epi8(15));
                let ([both, odd], values) = (sums[half], _mm256_shuffle_epi8(tables[at], bits));
                sums[half] = [
                    _mm256_add_epi16(both, values),
                    _mm256_add_epi16(odd, _mm256_srli_epi16::<8>(values)),
                ];
            }
        }
    }
    let fold = |it| _mm_add_epi16(_mm256_castsi256_si128(it), _mm256_extracti128_si256::<1>(it));
    let separate = |[both, odd]: [__m256i; 2]| {
        let (even, odd) = (fold(_mm256_sub_epi16(both, _mm256_slli_epi16::<8>(odd))), fold(odd));
        [_mm_unpacklo_epi16(even, odd), _mm_unpackhi_epi16(even, odd)]
    };
    bytemuck::cast([separate(sums[0]), separate(sums[1])])
}

#[cfg(target_arch = "aarch64")]
#[target_feature(enable = "neon")]
fn look_up_neon(codes: &[Group], tables: &[Group]) -> [u16; LANES] {
    use std::arch::aarch64::*;
    let mut sums = [[vdupq_n_u16(0); 2]; 2];
    for (codes, table) in codes.iter().zip(tables) {
        // SAFETY: each pointer is to 16 bytes.
        let (codes, table) = unsafe { (vld1q_u8(codes.as_ptr()), vld1q_u8(table.as_ptr())) };
        for (half, bits) in [(0, vandq_u8(codes, vdupq_n_u8(15))), (1, vshrq_n_u8::<4>(codes))] {
            let (values, [low, high]) = (vqtbl1q_u8(table, bits), sums[half]);
            sums[half] = [vaddw_u8(low, vget_low_u8(values)), vaddw_high_u8(high, values)];
        }
    }
    // SAFETY: both types are 32 words, and all bit patterns are valid.
    unsafe { std::mem::transmute::<[[uint16x8_t; 2]; 2], [u16; LANES]>(sums) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Rng;

    #[test]
    fn simd_versions_equal_the_portable_ones() {
        let mut rng = Rng(1);
        for len in [4, 96, GROUPS_PER_SUM_MAX] {
            let [codes, tables] = [0, 0xc0].map(|high| {
                Vec::from_iter((0..len).map(|_| [0; 16].map(|_| rng.below(256) as u8 | high)))
            });
            assert_eq!(look_up(&codes, &tables, &codes), look_up_portably(&codes, &tables));
            let [a, b] = [(); 2].map(|()| rng.vector(len + 1));
            assert_eq!(dot(&a, &b), sum(&a, &b, |a, b| a * b));
            let [a, b] =
                [a, b].map(|it| Vec::from_iter(it.iter().map(|it| (it * 400.0) as i8 | 1)));
            assert_eq!(dot_bytes(&a, &b), dot_bytes_portably(&a, &b));
        }
    }

    #[test]
    fn tables_sum_the_magnitudes_whose_signs_agree_with_a_code() {
        let mut rng = Rng(3);
        let query = Vec::from_iter((0..64).map(|_| rng.below(121) as f32 - 60.0));
        let (mut tables, mut block) = ([Group::default(); 16], [[0xff; 16]; 16]);
        fill_tables(query.as_chunks().0, 1.0, &mut tables);
        let vectors = [(); LANES].map(|()| rng.vector(64));
        (0..LANES).for_each(|lane| set_signs(&vectors[lane], &[0; 64], &mut block, lane));
        for (vector, sum) in vectors.iter().zip(look_up(&block, &tables, &block)) {
            let agreeing = query.iter().zip(vector).filter(|(a, b)| (**a > 0.0) == (**b > 0.0));
            assert_eq!(f32::from(sum), agreeing.map(|it| it.0.abs()).sum::<f32>());
        }
    }

    #[test]
    fn rotation_keeps_products_and_spreads_a_spike() {
        for len in [64, 384, 800] {
            let (mut spike, mut other) = (vec![0.0; len], Rng(2).vector(len));
            spike[5] = 1.0;
            let before = dot(&spike, &other);
            rotate(&mut spike);
            rotate(&mut other);
            assert!((dot(&spike, &other) - before).abs() < 1e-4);
            assert!(spike.iter().map(|it| it.abs()).sum::<f32>() > 0.7 * (len as f32).sqrt());
        }
    }
}
