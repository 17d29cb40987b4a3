//! The sources of an error.

use std::error::Error;

/// The error and its sources, from the outermost.
pub fn iter<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

/// The messages of the error and its sources in one line, without those that only repeat.
pub fn text(error: &(dyn Error + 'static)) -> String {
    let append = |text: String, cause: String| {
        if text.contains(&cause) { text } else { format!("{text}: {cause}") }
    };
    iter(error).map(ToString::to_string).reduce(append).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_repeated_cause_is_left_out() {
        let error = anyhow::anyhow!("refused").context("connect: refused").context("pull");
        assert_eq!(super::text(error.as_ref()), "pull: connect: refused");
    }
}
