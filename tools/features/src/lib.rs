//! Has no code. The three programs depend on it, so that they enable the same features of the
//! crates that they share. Otherwise building one program would compile those crates, and all that
//! depend on them, again for the next. `tools/features/check` verifies the list in `Cargo.toml`.
