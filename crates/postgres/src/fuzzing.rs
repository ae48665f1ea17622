//! Gives `fuzz/properties` access to private parsers. This is not a public interface.

/// Parses the list of links in the bundle of a major upgrade, and returns its paths.
pub fn linked_paths(json: &[u8]) -> Result<Vec<std::path::PathBuf>, String> {
    Ok(crate::upgrade_files::bundle::parse_links(json)?
        .into_iter()
        .flat_map(|link| [link.old, link.new])
        .collect())
}
