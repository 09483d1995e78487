//! Compiles the .proto files, with a protobuf compiler written in Rust: none need be installed.

use prost::Message as _;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "quipu/v1/errors.proto",
        "quipu/v1/log.proto",
        "quipu/v1/events.proto",
        "quipu/v1/groups.proto",
        "quipu/v1/admin.proto",
        "quipu/v1/access.proto",
        "quipu/peer/v1/peer.proto",
    ];
    println!("cargo:rerun-if-changed=quipu");
    let descriptors = protox::compile(files, ["."])?;
    let path = std::path::PathBuf::from(std::env::var("OUT_DIR")?).join("descriptors.bin");
    std::fs::write(path, descriptors.encode_to_vec())?;
    let with_secrets = [".quipu.v1.NewUser", ".quipu.v1.CreateTokenResponse"];
    // Sorted maps give a message the same bytes in every run of a simulation.
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .codec_path("crate::codec::Codec")
        .skip_debug(with_secrets)
        .compile_fds(descriptors)?;
    Ok(())
}
