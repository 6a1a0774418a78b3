//! Zones are paths from the largest failure domain to the smallest, such as `eu/a`. The first level is the region.

pub(crate) fn region(zone: &str) -> &str {
    zone.split('/').next().unwrap_or(zone)
}

/// Returns the number of leading levels that two zones share.
pub(crate) fn shared_levels(one: &str, other: &str) -> usize {
    one.split('/').zip(other.split('/')).take_while(|(one, other)| one == other).count()
}

/// Returns whether `zone` is `outer` or lies within it.
pub fn is_within(zone: &str, outer: &str) -> bool {
    shared_levels(zone, outer) == outer.split('/').count()
}

#[cfg(test)]
mod tests {
    use super::is_within;

    #[test]
    fn zone_prefix_matches_only_whole_path_segments() {
        assert!(is_within("eu/a", "eu"));
        assert!(is_within("eu", "eu"));
        assert!(!is_within("eu", "eu/a"));
        assert!(!is_within("europe/a", "eu"));
    }
}
