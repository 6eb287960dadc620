//! Builds the parts of Luau that scripts need, with `longjmp` for its errors. With
//! `panic = "abort"` a C++ exception that passes a Rust function would end the process.
//!
//! `luau0-src` would also build three libraries that are never linked, and parse the standard
//! library's headers again for each of 75 files. That takes over three times as long.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{env, fs, panic};

/// The interpreter, one file at a time: its files have static functions with equal names.
const RUNTIME: [&str; 2] = ["VM", "Custom"];
/// The compiler, as one file for each library. It runs once for each script.
const COMPILER: [&str; 4] = ["Compiler", "Bytecode", "Ast", "Common"];
/// Nothing that is linked refers to these files.
const UNUSED: [&str; 3] = ["PrettyPrinter", "BytecodeGraph", "Sccp"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    if cfg!(clippy) {
        return Ok(()); // Nothing is linked.
    }
    match source_directory() {
        Some(root) => build(&root)?,
        None => luau0_src::Build::new().use_longjmp(true).build().print_cargo_metadata(),
    }
    Ok(())
}

/// `luau0-src` does not export its directory, but the location of its assertions shows it.
/// `None` where the compiler remaps paths.
fn source_directory() -> Option<PathBuf> {
    static FILE: OnceLock<PathBuf> = OnceLock::new();
    panic::set_hook(Box::new(|info| _ = info.location().map(|at| FILE.set(at.file().into()))));
    _ = panic::catch_unwind(|| _ = luau0_src::Build::new().set_vector_size(0));
    drop(panic::take_hook());
    Some(FILE.get()?.ancestors().nth(2)?.join("luau")).filter(|root| root.is_dir())
}

fn build(root: &Path) -> Result<(), Box<dyn Error>> {
    let mut common = cc::Build::new();
    common.cpp(true).std("c++17").warnings(false).flag("-fno-math-errno");
    // The first two must equal the constants of `mlua-sys`.
    common.define("LUAI_MAXCSTACK", "1000000").define("LUA_VECTOR_SIZE", "3");
    common.define("LUA_API", "extern \"C\"").define("LUACODE_API", "extern \"C\"");
    common.define("LUA_USE_LONGJMP", "1");
    if cfg!(debug_assertions) {
        common.define("LUAU_ENABLE_ASSERT", None);
    }
    common.includes(COMPILER.iter().chain(&RUNTIME).map(|name| root.join(name).join("include")));

    let mut runtime = common.clone();
    for library in RUNTIME {
        runtime.files(sources(root, library)?);
    }
    runtime.include(root.join("VM/src")).compile("luau_runtime");

    for library in COMPILER {
        let include = |path: &PathBuf| format!("#include \"{}\"\n", path.display());
        let file = Path::new(&env::var("OUT_DIR")?).join(library).with_extension("cpp");
        fs::write(&file, sources(root, library)?.iter().map(include).collect::<String>())?;
        common.file(file);
    }
    // `mlua-sys` calls it, but is linked later. GNU ld, aarch64's default, never looks back.
    common.link_lib_modifier("+whole-archive");
    common.opt_level((env::var("OPT_LEVEL")? != "0").into()).compile("luau_compiler");
    Ok(())
}

fn sources(root: &Path, library: &str) -> std::io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(root.join(library).join("src"))?;
    let mut paths = entries.map(|it| Ok(it?.path())).collect::<std::io::Result<Vec<_>>>()?;
    paths.retain(|path| {
        path.extension().is_some_and(|it| it == "cpp")
            && !UNUSED.iter().any(|name| path.file_stem().is_some_and(|it| it == *name))
    });
    paths.sort();
    Ok(paths)
}
