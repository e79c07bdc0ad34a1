//! "Did you mean" suggestions for misspelled names.

use strsim::osa_distance as distance;

/// The candidate nearest to `word`, if it is near enough to be a typo.
pub fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let word = word.to_lowercase().replace('-', "_");
    let length = word.chars().count();
    let max_distance = (length / 3).clamp(1, 3);
    candidates
        .into_iter()
        // The edit distance takes quadratic time, and is at least the difference in length.
        .filter(|candidate| candidate.chars().count().abs_diff(length) <= max_distance)
        .map(|candidate| (distance(&word, &candidate.to_lowercase()), candidate))
        .filter(|(distance, _)| *distance <= max_distance)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_the_nearest_key() {
        let keys = ["host", "port", "max_payload", "max_control_line"];
        for (typo, meant) in [
            ("prot", Some("port")),
            ("Port", Some("port")),
            ("max-payload", Some("max_payload")),
            ("maxpayload", Some("max_payload")),
            ("max_paylaod", Some("max_payload")),
            ("max_payload_mb", Some("max_payload")),
            ("max_payload_mib", None),
            ("zebra", None),
            ("", None),
        ] {
            assert_eq!(nearest(typo, keys), meant, "{typo}");
        }
    }

    #[test]
    fn counts_edits() {
        for (a, b, edits) in [
            ("", "", 0),
            ("a", "", 1),
            ("ab", "ba", 1),
            ("kitten", "sitting", 3),
            ("abc", "abc", 0),
        ] {
            assert_eq!(distance(a, b), edits, "{a} {b}");
        }
    }
}
