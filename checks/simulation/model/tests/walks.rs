//! Checks the scripts that random walks have found. Each reaches the situation in its name with its last
//! action and not before. A few walks find some of them again.

use quorate_model::hunt::{Walks, hunt};
use quorate_model::kind::Kind;
use quorate_model::script::walks;
use quorate_model::walk::{Goal, Walk};
use quorate_testkit::campaign::short_or_full;

#[test]
fn every_script_of_a_walk_reaches_its_goal_with_its_last_action() {
    let stories = walks().expect("a readable folder");
    assert!(stories.len() >= 30, "only {} stories", stories.len());
    for script in stories {
        let goal = Goal::by_name(&script.name)
            .unwrap_or_else(|| panic!("no situation and no mark is called {}", script.name));
        let mut steps = Vec::new();
        let played = script
            .play_watched(&mut |_, state, action| steps.push((state.clone(), action)))
            .unwrap_or_else(|error| panic!("{}: {error}", script.name));
        assert!(goal.ends(&played), "{} does not arise any more", script.name);
        for (at, pair) in steps.windows(2).enumerate() {
            assert!(
                !goal.is_reached(&played.cluster, &pair[0].0, pair[0].1, &pair[1].0),
                "{} arises with action {} already",
                script.name,
                at + 1
            );
        }
        let about = goal.about();
        assert!(script.text.contains(&about), "{} says: {about}", script.name);
    }
}

/// Walks go much deeper than the searches: through several covers, terms and changes of the membership.
#[test]
fn the_invariants_hold_on_walks_with_a_witness() {
    let mut covered_commits = 0;
    for nodes in [3, 5] {
        for seed in 0..short_or_full(150, 5_000) {
            let cluster = Kind::Witness.cluster(Some(nodes), None);
            let mut walk = Walk::new(&cluster, Kind::Witness, seed);
            let mut path = Vec::new();
            while path.len() < 200
                && let Some((_, action)) = walk.step()
            {
                path.push(action);
            }
            if let Some(violation) = &walk.state().violation {
                let lines: Vec<_> = path.iter().map(|action| cluster.write(action)).collect();
                panic!("# {violation}\nmodel witness nodes={nodes}\n{}", lines.join("\n"));
            }
            covered_commits += u32::from(cluster.seen().contains_key("commits under a cover"));
        }
    }
    assert!(covered_commits >= 30, "only {covered_commits} walks used a cover");
}

#[test]
fn walks_find_the_same_situations_from_the_same_seed() {
    let few = Walks {
        seed: 1,
        count: short_or_full(6, 60),
        length: 80,
    };
    let (one, two) = (hunt(few).expect("stories"), hunt(few).expect("stories"));
    assert!(one.broken.is_none(), "{:?}", one.broken);
    assert!(
        one.stories.len() >= short_or_full(5, 20),
        "only {:?}",
        one.stories.keys()
    );
    assert_eq!(one.steps, two.steps);
    for ((name, one), (other, two)) in one.stories.iter().zip(&two.stories) {
        assert_eq!((name, one.text()), (other, two.text()));
        let played = one
            .script()
            .play()
            .unwrap_or_else(|error| panic!("{name}: {error}"));
        assert!(one.goal.ends(&played), "{name}");
        assert!(played.actions.len() <= one.found_after, "{name} got longer");
    }
}
