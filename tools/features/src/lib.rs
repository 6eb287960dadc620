//! Has no logic. The three programs depend on it, so that they enable the same features of the
//! crates that they share. Otherwise building one program would compile those crates, and all that
//! depend on them, again for the next. `tools/features/check` verifies the list in `Cargo.toml`.

// Cargo warns of a dependency that is never named.
use {
    aws_lc_rs as _, base64 as _, digest as _, either as _, http as _, httparse as _, hyper as _,
    num_traits as _, object_store as _, once_cell as _, rustls as _, serde as _, serde_json as _,
    smallvec as _, tokio as _, zeroize as _,
};
