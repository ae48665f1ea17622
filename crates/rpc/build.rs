//! Compiles the .proto files with protox, so that the build does not need protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = std::path::PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join("../../proto");
    let files = [
        root.join("howdah/raft/v1/raft.proto"),
        root.join("howdah/peer/v1/peer.proto"),
        root.join("howdah/control/v1/control.proto"),
    ];
    println!("cargo:rerun-if-changed={}", root.display());
    let descriptors = protox::compile(&files, [&root])?;
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&descriptors))?;
    std::fs::write(out.join("control_roles.rs"), control_roles(&files[2])?)?;
    tonic_prost_build::configure().compile_fds(descriptors)?;
    Ok(())
}

/// The table of the methods and their roles. The line before each method must name its role.
fn control_roles(file: &std::path::Path) -> Result<String, Box<dyn std::error::Error>> {
    let (text, mut table) = (std::fs::read_to_string(file)?, String::new());
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    for pair in lines.windows(2) {
        let Some((method, _)) = pair[1].strip_prefix("rpc ").and_then(|it| it.split_once('('))
        else {
            continue;
        };
        let role = match pair[0] {
            "// Role: viewer." => "Viewer",
            "// Role: operator." => "Operator",
            "// Role: admin." => "Admin",
            _ => {
                let hint =
                    "end its comment with the line `// Role: viewer.`, or operator, or admin";
                return Err(format!("the method {method} has no role; {hint}").into());
            }
        };
        table += &format!("(\"/howdah.control.v1.Control/{method}\", Role::{role}),");
    }
    Ok(format!("&[{table}]"))
}
