//! Compiles `src/library.rs` as a shared library, which Cargo cannot yet do for a dependency.

use std::env;
use std::error::Error;
use std::path::Path;
use std::process::Command;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=src/library.rs");
    let mut rustc = Command::new(env::var("RUSTC")?);
    rustc.args(["src/library.rs", "--edition=2024", "--crate-type=cdylib", "--crate-name=howdah"]);
    rustc.args(["-Copt-level=2", "-Cpanic=abort", "-Clto", "-Cstrip=symbols"]);
    rustc.arg(format!("--target={}", env::var("TARGET")?));
    rustc.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc.arg("-o").arg(Path::new(&env::var("OUT_DIR")?).join("howdah.so"));
    if !rustc.status()?.success() {
        return Err("cannot compile src/library.rs".into());
    }
    Ok(())
}
