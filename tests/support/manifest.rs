//! Reads the manifest of a written dataset.

/// Returns the digests of a dataset's files in manifest order. The files' names differ between runs.
pub(crate) fn dataset_digests(root: &std::path::Path) -> Vec<String> {
    let read = |path: &str| std::fs::read(root.join(path)).expect("a file of the dataset");
    let manifest: serde_json::Value = serde_json::from_slice(&read("_quipu/manifest.json")).expect("a manifest");
    let files = manifest["runs"][0]["files"].as_array().expect("files").iter();
    files.map(|file| blake3::hash(&read(file["path"].as_str().expect("a path"))).to_string()).collect()
}
