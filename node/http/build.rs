//! Embeds the files that `make deps` has built of the console, if there are any.

use std::fmt::Write as _;
use std::path::Path;
use std::{env, fs};

const BUILT: &str = "../console/dist";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed={BUILT}");
    let mut names = Vec::new();
    for entry in fs::read_dir(BUILT)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        names.extend(name.strip_suffix(".gz").map(str::to_owned));
    }
    names.sort();
    let mut code = String::new();
    for name in names {
        let [plain, gzip] = ["", ".gz"].map(|suffix| {
            let path = format!("/{BUILT}/{name}{suffix}");
            format!("include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), {path:?}))")
        });
        writeln!(code, "File {{ name: {name:?}, plain: {plain}, gzip: {gzip} }},")?;
    }
    fs::write(Path::new(&env::var("OUT_DIR")?).join("files.rs"), format!("&[{code}]"))?;
    Ok(())
}
