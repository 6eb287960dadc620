//! Builds Luau with `longjmp` for its errors. With `panic = "abort"` a C++ exception that passes a
//! Rust function would end the process.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    luau0_src::Build::new().use_longjmp(true).build().print_cargo_metadata();
}
