//! Tells the benchmarks which compiler and profile build them.

use std::path::PathBuf;
use std::process::Command;

fn main() {
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let version = Command::new(rustc).arg("--version").output().map_or_default(|output| output.stdout);
    println!("cargo::rustc-env=RUSTC_VERSION={}", String::from_utf8_lossy(&version).trim());
    // `PROFILE` says "release" for every profile that inherits from it. `OUT_DIR` is below `<profile>/build`.
    let out = PathBuf::from(std::env::var_os("OUT_DIR").unwrap_or_default());
    let profile = out.iter().rev().skip_while(|name| *name != "build").nth(1).unwrap_or("unknown".as_ref());
    println!("cargo::rustc-env=BUILD_PROFILE={}", profile.display());
    println!("cargo::rerun-if-changed=build.rs");
}
