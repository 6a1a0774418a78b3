//! The `quipu` binary. Its code is a library, so that it compiles in parallel with the crates that it uses.

fn main() -> std::process::ExitCode {
    quipu_cli::main(env!("BINARY_VERSION"))
}
