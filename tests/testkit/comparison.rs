//! Statistics for comparing measurements.

/// Returns the median, or the upper of the two middle values if the count is even.
///
/// # Panics
/// Panics if the sample is empty or cannot be ordered (NaN).
#[track_caller]
pub fn median<T: PartialOrd>(mut values: Vec<T>) -> T {
    assert!(!values.is_empty(), "median of an empty sample");
    values.sort_by(|a, b| a.partial_cmp(b).expect("sample contains NaN"));
    values.swap_remove(values.len() / 2)
}
