//! Human-readable sizes, durations and tables.

/// Formats a size in binary units, such as `1.5 KiB`.
pub(crate) fn bytes(count: u64) -> String {
    bytesize::ByteSize(count).to_string()
}

/// Formats a duration as `m:ss` or `h:mm:ss`.
pub(crate) fn duration(seconds: f64) -> String {
    let whole = seconds.round().max(0.0) as u64;
    match (whole / 3600, whole / 60 % 60, whole % 60) {
        (0, minutes, seconds) => format!("{minutes}:{seconds:02}"),
        (hours, minutes, seconds) => format!("{hours}:{minutes:02}:{seconds:02}"),
    }
}

/// Formats a table with left-aligned columns. Control characters in cells are escaped.
pub(crate) fn table<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows = rows.map(|row| row.map(|cell| super::text::one_line(cell).to_string()));
    let rows: Vec<[String; N]> = [head.map(str::to_owned)].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; N] = std::array::from_fn(width);
    let line = |row: &[String; N]| {
        let pad = |(cell, width): (&String, usize)| cell.clone() + &" ".repeat(width - cell.chars().count() + 2);
        let cells = row.iter().zip(widths).map(pad);
        cells.collect::<String>().trim_end().to_owned() + "\n"
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_for_people() {
        assert_eq!((bytes(1023), bytes(1536)), ("1023 B".to_owned(), "1.5 KiB".to_owned()));
        assert_eq!((duration(59.6), duration(3_725.0)), ("1:00".to_owned(), "1:02:05".to_owned()));
    }

    #[test]
    fn columns_are_aligned_by_characters() {
        let rows = [["Zürich", "1"], ["Oslo", "2"]].map(|row| row.map(str::to_owned));
        assert_eq!(table(["site", "id"], rows.into_iter()), "site    id\nZürich  1\nOslo    2\n");
    }
}
