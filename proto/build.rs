//! Compiles the .proto files, with a protobuf compiler written in Rust: none need be installed.

use prost::Message as _;
use prost_build::{Service, ServiceGenerator};

/// Generates tonic's clients and servers. The methods of `Admin` and of the newer services answer
/// UNIMPLEMENTED by default, so that a user's mock or proxy still compiles when a release adds a
/// call.
///
/// tonic's global switch for this would also remove the stream types of `Log` and `Events`.
struct Services;

impl ServiceGenerator for Services {
    fn generate(&mut self, service: Service, code: &mut String) {
        tonic_prost_build::configure()
            .codec_path("crate::codec::Codec")
            .generate_default_stubs(matches!(
                service.name.as_str(),
                "Admin"
                    | "Commands"
                    | "Data"
                    | "Keys"
                    | "Order"
                    | "Queries"
                    | "Tags"
                    | "Transactions"
            ))
            .service_generator()
            .generate(service, code);
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "quipu/v1/errors.proto",
        "quipu/v1/log.proto",
        "quipu/v1/events.proto",
        "quipu/v1/data.proto",
        "quipu/v1/keys.proto",
        "quipu/v1/commands.proto",
        "quipu/v1/tags.proto",
        "quipu/v1/queries.proto",
        "quipu/v1/order.proto",
        "quipu/v1/groups.proto",
        "quipu/v1/transactions.proto",
        "quipu/v1/latency.proto",
        "quipu/v1/integrity.proto",
        "quipu/v1/backup.proto",
        "quipu/v1/admin.proto",
        "quipu/v1/access.proto",
        "quipu/peer/v1/backup.proto",
        "quipu/peer/v1/peer.proto",
    ];
    println!("cargo:rerun-if-changed=quipu");
    let descriptors = protox::compile(files, ["."])?;
    let path = std::path::PathBuf::from(std::env::var("OUT_DIR")?).join("descriptors.bin");
    std::fs::write(path, descriptors.encode_to_vec())?;
    let with_secrets = [".quipu.v1.NewUser", ".quipu.v1.CreateTokenResponse"];
    let mut config = prost_build::Config::new();
    let latency = ["DescribeLatencyResponse", "NodeLatency", "TargetLatency", "FlowLatency"];
    let integrity = ["DescribeIntegrityResponse", "NodeIntegrity", "Scrub", "Erasure"];
    let backup = ["BackupStatus", "TopicStorage", "DeletedTopic", "RestoreProgress"];
    let faults = ["BackupGap", "BackupFailure"];
    for as_json in [&latency[..], &integrity, &backup, &faults].concat() {
        config.type_attribute(as_json, "#[derive(serde::Serialize)]");
    }
    // Sorted maps give a message the same bytes in every run of a simulation.
    config
        .bytes(["."])
        .btree_map(["."])
        .service_generator(Box::new(Services))
        .skip_debug(with_secrets)
        .compile_fds(descriptors)?;
    Ok(())
}
