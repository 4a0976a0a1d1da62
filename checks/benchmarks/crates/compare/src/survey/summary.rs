//! The survey's output: every row with its ratio to etcd, then the median and the worst rows.

use crate::cluster::{Kind, System};
use crate::stats::Spread;
use crate::table::{Table, number};

const WORST_ROWS: usize = 15;

/// One row at one size.
pub struct Measured {
    /// The store, and the row's position in it.
    pub order: (&'static str, usize),
    pub name: String,
    pub size: u64,
    /// Server CPU time per operation, for each system.
    pub cpu_us: Vec<f64>,
}

/// The table and its summary. Ratios are to the last etcd among `systems`; without one there are none.
pub fn text(systems: &[System], mut rows: Vec<Measured>) -> String {
    rows.sort_by_key(|row| (row.order, row.size));
    let peer = systems.iter().rposition(|system| system.kind == Kind::Etcd);
    let ours = (0..systems.len()).filter(|&k| systems[k].kind == Kind::Quorate);
    let pairs: Vec<(usize, usize)> = ours.filter_map(|k| Some((k, peer?))).collect();

    let mut header = vec!["row".to_owned(), "size".to_owned()];
    header.extend(systems.iter().map(|system| format!("{} µs/op", system.name)));
    header.extend(pairs.iter().map(|&(k, _)| format!("{} ratio", systems[k].name)));
    let mut table = table_with(&header);
    for row in &rows {
        let mut cells = vec![row.name.clone(), row.size.to_string()];
        cells.extend(row.cpu_us.iter().copied().map(number));
        cells.extend(pairs.iter().map(|&pair| number(ratio(row, pair))));
        table.row(cells);
    }
    let mut parts = vec![table.text()];
    parts.extend(relative_to_none(systems, &rows));
    parts.extend(pairs.iter().filter_map(|&pair| worst(systems, &rows, pair)));
    parts.join("\n")
}

fn table_with(header: &[String]) -> Table {
    Table::new(&header.iter().map(String::as_str).collect::<Vec<_>>())
}

fn ratio(row: &Measured, (ours, peer): (usize, usize)) -> f64 {
    row.cpu_us[ours] / row.cpu_us[peer]
}

/// For the rows that also ran at size 0: each system's cost relative to its own at that size.
fn relative_to_none(systems: &[System], rows: &[Measured]) -> Option<String> {
    let mut header = vec!["relative to size 0".to_owned(), "size".to_owned()];
    header.extend(systems.iter().map(|system| system.name.clone()));
    let mut table = table_with(&header);
    for none in rows.iter().filter(|row| row.size == 0) {
        for row in rows.iter().filter(|row| row.order == none.order && row.size > 0) {
            let mut cells = vec![row.name.clone(), row.size.to_string()];
            let costs = row.cpu_us.iter().zip(&none.cpu_us);
            cells.extend(costs.map(|(cost, base)| number(cost / base)));
            table.row(cells);
        }
    }
    (!table.is_empty()).then(|| table.text())
}

fn worst(systems: &[System], rows: &[Measured], pair: (usize, usize)) -> Option<String> {
    let mut ratios: Vec<(f64, &Measured)> = rows.iter().map(|row| (ratio(row, pair), row)).collect();
    ratios.sort_by(|a, b| b.0.total_cmp(&a.0));
    let median = Spread::of(ratios.iter().map(|(ratio, _)| *ratio))?.median;
    let above = |limit: f64| ratios.iter().filter(|(ratio, _)| *ratio > limit).count();
    let mut table = Table::new(&["worst rows", "size", "ratio"]);
    for (ratio, row) in ratios.iter().take(WORST_ROWS) {
        table.row(vec![row.name.clone(), row.size.to_string(), number(*ratio)]);
    }
    Some(format!(
        "{} relative to {}: median {} over {} rows, {} above 1, {} above 0.5\n{}",
        systems[pair.0].name,
        systems[pair.1].name,
        number(median),
        ratios.len(),
        above(1.0),
        above(0.5),
        table.text()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_binary_is_compared_with_etcd_and_with_its_own_baseline() {
        let systems = [
            ("new", Kind::Quorate),
            ("old", Kind::Quorate),
            ("etcd", Kind::Etcd),
        ];
        let systems = systems.map(|(name, kind)| System {
            name: name.to_owned(),
            version: String::new(),
            binary: name.into(),
            kind,
            certificates: None,
        });
        let rows = [
            (0, [1.0, 2.0, 10.0]),
            (10, [4.0, 30.0, 20.0]),
            (100, [9.0, 90.0, 30.0]),
        ];
        let rows = rows.map(|(size, cpu_us)| Measured {
            order: ("a", 1),
            name: "a/b".to_owned(),
            size,
            cpu_us: cpu_us.into(),
        });
        let text = text(&systems, rows.into());
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        for expected in [
            "a/b 10 4.00 30.0 20.0 0.20 1.50",
            "a/b 100 9.00 45.0 3.00",
            "new relative to etcd: median 0.20 over 3 rows, 0 above 1",
            "old relative to etcd: median 1.50 over 3 rows, 2 above 1",
            "worst rows size ratio a/b 100 3.00",
        ] {
            assert!(words.contains(expected), "{expected} is not in\n{text}");
        }
    }
}
