//! The syntax of CPU lists.

/// Linux supports no more.
const CPUS_MAX: usize = 8192;

/// Parses a list as `taskset -c` does, such as `0,4-7,16-31:2`. The result is ascending.
pub fn parse_cpu_list(text: &str) -> Result<Vec<usize>, String> {
    let parse_range = |item: &str| {
        let (range, step) = item.split_once(':').unwrap_or((item, "1"));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let [first, last, step] = [first, last, step].map(|it| it.parse::<usize>().ok());
        let first = first?;
        let last = last?;
        let step = step?;
        (first <= last && last < CPUS_MAX && step > 0).then(|| (first..=last).step_by(step))
    };
    let mut cpus = std::collections::BTreeSet::new();
    for item in text.split(|it: char| it == ',' || it.is_whitespace()).filter(|it| !it.is_empty()) {
        let error = || {
            format!("'{item}' is not a CPU number or a range such as 2-15; a count goes in cores")
        };
        cpus.extend(parse_range(item).ok_or_else(error)?);
    }
    Ok(cpus.into_iter().collect())
}

/// The inverse of [`parse_cpu_list`].
pub fn format_cpu_list(cpus: &[usize]) -> String {
    let ranges = cpus.chunk_by(|a, b| a + 1 == *b).map(|range| match range {
        [first, .., last] => format!("{first}-{last}"),
        _ => range[0].to_string(),
    });
    ranges.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_lists_are_normalized_or_refused() {
        for (text, normal) in [("", ""), ("3\n", "3"), ("8, 0-2 1", "0-2,8"), ("0-5:2", "0,2,4")] {
            assert_eq!(format_cpu_list(&parse_cpu_list(text).unwrap()), normal);
        }
        for text in ["3-1", "-1", "1-", "0x3", "1.5", "0-3:0", "0-99999999999"] {
            assert!(parse_cpu_list(text).unwrap_err().contains(text));
        }
    }
}
