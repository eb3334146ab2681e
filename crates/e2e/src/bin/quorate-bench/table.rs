//! Formats numbers for tables.

use std::time::Duration;

/// A Markdown table.
pub(crate) fn markdown(head: &[&str], rows: &[Vec<String>]) -> String {
    let head: Vec<String> = head.iter().map(|h| (*h).to_owned()).collect();
    let rule: Vec<String> = head.iter().map(|_| "---".to_owned()).collect();
    let body: String = rows.iter().map(|row| line(row)).collect();
    line(&head) + &line(&rule) + &body
}

/// Prints one program's named figures, and those of a second one with their ratios.
pub(crate) fn print_beside_peer(title: &str, columns: &[Vec<(String, f64)>]) {
    let mut rows = Vec::new();
    for (at, (name, this)) in columns[0].iter().enumerate() {
        let mut row = vec![name.clone(), format!("{this:.2}")];
        if let Some(peer) = columns.get(1).map(|column| column[at].1) {
            row.extend([format!("{peer:.2}"), format!("{:.2}", this / peer)]);
        }
        rows.push(row);
    }
    let head = [title, "this", "peer", "ratio"];
    println!("{}", markdown(&head[..rows[0].len()], &rows));
}

/// One row of a Markdown table.
pub(crate) fn line(cells: &[String]) -> String {
    format!("| {} |\n", cells.join(" | "))
}

/// The middle value; zero of nothing.
pub(crate) fn median(values: &[Duration]) -> Duration {
    let mut sorted = values.to_vec();
    sorted.sort();
    let upper = sorted.get(sorted.len() / 2).copied().unwrap_or_default();
    match sorted.len() {
        n if n > 0 && n % 2 == 0 => (sorted[n / 2 - 1] + upper) / 2,
        _ => upper,
    }
}

/// The middle one of some rates or ratios; zero of nothing.
pub(crate) fn middle(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}

/// Seconds with two decimals.
pub(crate) fn seconds(time: Duration) -> String {
    format!("{:.2} s", time.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians() {
        let ms =
            |values: &[u64]| values.iter().map(|v| Duration::from_millis(*v)).collect::<Vec<_>>();
        assert_eq!(median(&[]), Duration::ZERO);
        assert_eq!(median(&ms(&[3, 1, 2])), Duration::from_millis(2));
        assert_eq!(median(&ms(&[4, 1, 2, 3])), Duration::from_micros(2500));
    }
}
