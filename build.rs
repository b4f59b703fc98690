//! Compiles the protocol definitions with protox: no protoc is needed.

use std::path::PathBuf;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "proto/coterie/v1/kv.proto",
        "proto/coterie/v1/admin.proto",
        "proto/coterie/v1/upgrade.proto",
        "proto/coterie/v1/cluster.proto",
        "proto/coterie/v1/registers.proto",
        "proto/coterie/v1/register_admin.proto",
    ];
    for file in files {
        println!("cargo::rerun-if-changed={file}");
    }
    let descriptors = protox::compile(files, ["proto"])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&descriptors))?;
    // `-o json` prints these messages as they are, so their field names are part of the CLI's output.
    let printed = ["Move", "Place", "RingMember", "Stage"];
    let builder = printed.iter().fold(tonic_prost_build::configure(), |builder, name| {
        builder.type_attribute(format!(".coterie.v1.{name}"), "#[derive(serde::Serialize)]")
    });
    builder.bytes(".").codec_path("crate::codec::SmallBuffers").compile_fds(descriptors)?;
    Ok(())
}
