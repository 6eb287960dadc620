//! Compiles mimalloc with size classes in steps of 8 bytes. `libmimalloc-sys` has the sources but
//! no feature for this, and `cargo install` would ignore a `CFLAGS` in `.cargo/config.toml`.

use std::path::PathBuf;

fn main() -> Result<(), std::env::VarError> {
    println!("cargo:rerun-if-changed=src/pages.c");
    let include = PathBuf::from(std::env::var("DEP_MIMALLOC_INCLUDE_DIR")?);
    cc::Build::new()
        .file("src/pages.c")
        .include(include.join("../src"))
        .include(include)
        .define("MI_MAX_ALIGN_SIZE", "8")
        .define("MI_DEBUG", "0")
        .flag("-ftls-model=initial-exec")
        .warnings(false)
        // All symbols come from here, so the linker takes none from the copy of `libmimalloc-sys`.
        .link_lib_modifier("+whole-archive")
        .compile("quoring_mimalloc");
    Ok(())
}
