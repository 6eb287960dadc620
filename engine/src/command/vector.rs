//! Loops over long strings, compiled for the baseline processor and for AVX2. The choice is made
//! at run time, and both versions give the same result.
//!
//! JUSTIFICATION: a call of code for a processor feature that the build does not assume is unsafe.
//! Baseline x86-64 has neither a population count nor byte shuffles.

/// Defines a function whose body uses AVX2 where the processor has it. Functions that the body
/// calls profit only if they are inlined.
macro_rules! vectorized {
    ($(#[$doc:meta])* fn $name:ident($($arg:ident: $type:ty),*) $(-> $result:ty)? $body:block) => {
        $(#[$doc])*
        #[allow(unsafe_code)]
        fn $name($($arg: $type),*) $(-> $result)? {
            #[cfg(target_arch = "x86_64")]
            if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("popcnt") {
                #[target_feature(enable = "avx2,popcnt")]
                fn wide($($arg: $type),*) $(-> $result)? $body
                // SAFETY: the processor has both features that `wide` is compiled for.
                return unsafe { wide($($arg),*) };
            }
            $body
        }
    };
}
pub(super) use vectorized;
