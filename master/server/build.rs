//! Generates the gRPC service from its definition.

use std::error::Error;
use std::path::PathBuf;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=../proto");
    let mut config = tonic_prost_build::Config::new();
    config.protoc_executable(protoc_bin_vendored::protoc_bin_path()?);
    let includes = ["../proto".into(), protoc_bin_vendored::include_path()?];
    tonic_prost_build::configure()
        .btree_map(".")
        .bytes(".quipu.v1.ResultChunk.data")
        // Write the protobuf descriptors to a file, so that the server can offer them through gRPC reflection.
        .file_descriptor_set_path(PathBuf::from(std::env::var("OUT_DIR")?).join("quipu.bin"))
        .compile_with_config(config, &["../proto/quipu/v1/quipu.proto".into()], &includes)?;
    Ok(())
}
