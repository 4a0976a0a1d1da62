//! Listing a directory does not pay for its deleted children, and the cache behind that is never stale.

use std::collections::BTreeSet;

use quorate_testkit::Random;

use super::*;

const FEW_ROWS: Limit = Limit {
    rows: 50,
    ..Limit::NONE
};

fn churn(kv: &mut Kv) {
    let paths = Vec::from_iter((0..100).map(|n| format!("/lock/0-{n}")));
    write(
        kv,
        Vec::from_iter(paths.iter().map(|path| create(path, Mode::Persistent))),
    )
    .unwrap();
    write(kv, Vec::from_iter(paths.iter().map(|path| delete(path)))).unwrap();
}

#[test]
fn only_the_first_listing_passes_the_deleted_children() {
    let mut kv = with_session();
    write(
        &mut kv,
        ["/lock", "/lock/a", "/lock/b"].map(|path| create(path, Mode::Persistent)),
    )
    .unwrap();
    churn(&mut kv);
    assert_eq!(children(kv.tree(), "/lock", FEW_ROWS), None);
    // The directory changes while the long scan runs.
    let view = kv.read_view();
    write(&mut kv, [delete("/lock/a"), create("/lock/c", Mode::Persistent)]).unwrap();
    assert_eq!(children(view.tree(), "/lock", Limit::NONE).unwrap(), ["a", "b"]);
    churn(&mut kv);
    assert_eq!(children(kv.tree(), "/lock", FEW_ROWS).unwrap(), ["b", "c"]);
    assert_eq!(children(view.tree(), "/lock", Limit::NONE).unwrap(), ["a", "b"]);
}

#[test]
fn listings_of_the_latest_state_and_of_old_views_match_a_model() {
    for seed in 1..=20 {
        let mut random = Random(seed);
        let mut kv = with_session();
        write(&mut kv, [create("/lock", Mode::Persistent)]).unwrap();
        churn(&mut kv);
        let (mut model, mut views) = (BTreeSet::<Bytes>::new(), Vec::new());
        let path = |name: &Bytes| format!("/lock/{}", name.escape_ascii());
        for _ in 0..150 {
            match random.below(12) {
                0 => views.push((kv.read_view(), Vec::from_iter(model.iter().cloned()))),
                1 | 2 if !views.is_empty() => {
                    let (view, names) = &views[random.below(views.len() as u64) as usize];
                    assert_eq!(
                        children(view.tree(), "/lock", Limit::NONE).as_ref(),
                        Some(names),
                        "seed {seed}"
                    );
                }
                3 if random.one_in(3) => {
                    let mut ops =
                        Vec::from_iter(std::mem::take(&mut model).iter().map(|name| delete(&path(name))));
                    ops.extend([delete("/lock"), create("/lock", Mode::Persistent)]);
                    write(&mut kv, ops).unwrap();
                }
                4..=6 => {
                    if let Some(names) = children(kv.tree(), "/lock", FEW_ROWS) {
                        assert!(names.iter().eq(&model), "seed {seed}");
                    }
                }
                _ => {
                    let name = text(&format!("n{}", random.below(6)));
                    let op = if model.remove(&name) {
                        delete(&path(&name))
                    } else {
                        model.insert(name.clone());
                        create(&path(&name), Mode::Persistent)
                    };
                    write(&mut kv, [op]).unwrap();
                }
            }
        }
    }
}
