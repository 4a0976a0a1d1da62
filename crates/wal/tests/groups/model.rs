//! Seeded runs of many groups against the model, with restarts and all kinds of budgets.

use quorate_base::{GroupId, Index};
use quorate_testkit::campaign::{Seeds, with_replay};
use quorate_wal::ReadError;

use super::{Rig, open, quiet_groups, random_op, segments};
use crate::common::Random;
use crate::crash::thoroughness;

fn check_read(rig: &Rig, random: &mut Random) {
    let groups: Vec<u64> = rig.world.0.keys().copied().collect();
    let group = random.pick(&groups);
    let log = rig.world.log(group);
    let first = (log.start + random.below(log.entries.len() as u64 + 2)).max(1);
    let (last, max_bytes) = (first + random.below(4), random.below(400) as usize);
    match rig
        .wal
        .read_group(GroupId(group), Index(first), Index(last), max_bytes)
    {
        Err(ReadError::Compacted { .. }) => assert!(first <= log.start),
        Err(ReadError::Absent { .. }) => assert!(last > log.last()),
        read => {
            let asked = &log.entries[(first - log.start - 1) as usize..(last - log.start) as usize];
            let bytes = |count: &usize| asked[..*count].iter().map(|body| body.len()).sum::<usize>();
            let bodies = read.unwrap();
            let count = bodies.len();
            assert!(count > 0 && bodies == asked[..count]);
            assert!(bytes(&count) <= max_bytes.max(bytes(&1)));
            assert!(count == asked.len() || bytes(&(count + 1)) > max_bytes);
        }
    }
}

#[test]
fn many_groups_match_the_model() {
    let seeds = Seeds::new(40 * thoroughness() - 20, 20);
    for seed in seeds.all() {
        let rig = with_replay(seed, "-p quorate-wal --test all many_groups_match", || run(seed));
        let has_cleaned = segments(&rig.disk)[0] > 1;
        assert!(
            has_cleaned || !seeds.fixed.contains(&seed),
            "seed {seed} removed no segment"
        );
    }
}

fn run(seed: u64) -> Rig {
    let mut random = Random(seed);
    let segment_bytes = random.pick(&[2048, 4096, 8192, 32_768]);
    let budget = u64::from(segment_bytes) * random.pick(&[0, 3, 8]);
    let groups = random.pick(&[2, 6, 60]);
    let mut rig = Rig::new(segment_bytes);
    rig.wal.set_budget(budget);
    rig.append(&quiet_groups(random.pick(&[0, 4, 40]), &mut random));
    for _ in 0..300 {
        let mut after = rig.world.clone();
        let count = 1 + random.below(8);
        let ops: Vec<_> = (0..count)
            .map(|_| random_op(&mut after, 0..groups, &mut random))
            .collect();
        rig.append(&ops);
        match random.below(30) {
            0 => {
                rig.check();
                rig.disk = rig.disk.after_random_crash(random.word());
                rig.wal = open(&rig.disk, segment_bytes).unwrap().0;
                rig.wal.set_budget(budget);
            }
            1..4 => rig.settle(),
            4..8 => {
                for group in rig.wal.take_compaction_requests() {
                    rig.compact(group.0);
                }
            }
            _ => drop(rig.wal.maintain().unwrap()),
        }
        check_read(&rig, &mut random);
    }
    rig.settle();
    rig.check();
    let on_disk: usize = rig.disk.files().values().map(Vec::len).sum();
    assert_eq!(rig.wal.size(), on_disk as u64, "seed {seed}");
    rig
}
