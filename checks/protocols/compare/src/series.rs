//! Compares the series of `/metrics`: their names and their labels. `docs/reference/compatibility.md` names
//! those that are not there.

use std::collections::{BTreeMap, BTreeSet};

use crate::normal::Difference;

const DOCUMENTATION: &str = include_str!("../../../../docs/reference/compatibility.md");
/// The part of the documentation that names missing series begins with this, and ends with the next title.
const MISSING: &str = "### Metrics that are not exported";

/// The labels of each series that a page describes.
type Series<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// The differences between two pages, but for those that the documentation names. A series that the
/// documentation calls missing, but that is there, is reported, too.
pub fn differences(left: &str, right: &str) -> Vec<Difference> {
    let documented = DOCUMENTATION.split(MISSING).nth(1).unwrap_or_default();
    let documented = documented.split("\n## ").next().unwrap_or_default();
    compare(&series(left), &series(right), documented)
}

fn compare(left: &Series<'_>, right: &Series<'_>, documented: &str) -> Vec<Difference> {
    let names: Vec<&str> = documented.split('`').skip(1).step_by(2).collect();
    let is_documented = |series: &str| {
        names.iter().any(|name| match name.strip_suffix('…') {
            Some(beginning) => series.starts_with(beginning),
            None => series == *name,
        })
    };
    let mut found = Vec::new();
    for (name, labels) in left {
        let what = match right.get(name) {
            None if is_documented(name) => continue,
            None => "is missing".to_owned(),
            Some(_) if is_documented(name) => {
                "is there, and the documentation says that it is not".to_owned()
            }
            // Without samples a series shows no labels.
            Some(others) if others == labels || others.is_empty() || labels.is_empty() => continue,
            Some(others) => format!("{others:?}"),
        };
        found.push(Difference::new(
            &format!("series {name}"),
            format!("{labels:?}"),
            &what,
        ));
    }
    found
}

fn series(page: &str) -> Series<'_> {
    let mut series = Series::new();
    let mut last = "";
    for line in page.lines() {
        if let Some(described) = line.strip_prefix("# TYPE ") {
            last = described.split(' ').next().unwrap_or_default();
            series.entry(last).or_default();
        } else if let Some((labels, _)) = line.split_once('{').and_then(|(_, rest)| rest.rsplit_once('}')) {
            let names = labels
                .split("\",")
                .filter_map(|label| Some(label.split_once('=')?.0));
            let own = names.filter(|name| !matches!(*name, "le" | "quantile"));
            series.entry(last).or_default().extend(own);
        }
    }
    series
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_labels_are_compared() {
        let etcd = "# TYPE a counter\na{x=\"1\",y=\"2,z=\"} 3\n# TYPE b counter\nb 1\n# TYPE c_d gauge\n# TYPE e gauge\n";
        let ours = "# TYPE a counter\na{x=\"1\"} 3\n# TYPE e gauge\ne 1\n";
        let differences = compare(&series(etcd), &series(ours), "`c_…`, `e`");
        let fields: Vec<&str> = differences.iter().map(|found| found.field.as_str()).collect();
        assert_eq!(fields, ["series a", "series b", "series e"]);
    }

    #[test]
    fn the_documentation_names_missing_series() {
        assert_eq!(DOCUMENTATION.matches(MISSING).count(), 1);
    }
}
