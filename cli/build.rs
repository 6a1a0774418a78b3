//! Lists the documents that an optimised binary embeds for its master to serve. Other builds read them from the source
//! tree, so that editing a document triggers no rebuild.

use std::error::Error;
use std::fmt::Write;
use std::path::Path;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    let mut list = String::new();
    if env::var("PROFILE")? == "release" {
        // Adding a document changes `SUMMARY.md`. The compiler itself tracks the contents of included files.
        println!("cargo::rerun-if-changed=../docs/SUMMARY.md");
        println!("cargo::rerun-if-changed=../docs/images");
        let mut names = Vec::new();
        for dir in ["", "images/"] {
            for entry in fs::read_dir(Path::new("../docs").join(dir))? {
                names.push(format!("{dir}{}", entry?.file_name().to_string_lossy()));
            }
        }
        names.sort();
        for name in
            names.iter().filter(|name| [".md", ".png", ".svg"].iter().any(|extension| name.ends_with(extension)))
        {
            writeln!(
                list,
                r#"({name:?}, include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/", {name:?}))),"#
            )?;
        }
    }
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("documents.rs"), format!("&[{list}]"))?)
}
