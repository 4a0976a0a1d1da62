//! Makes a list of steps that ends in a difference as short as it goes, by trying it again without some of
//! them.

use anyhow::Result;

use crate::normal::Difference;
use crate::step::Step;

/// Removes steps as long as `differs` still finds the same field of the last step different. At most
/// `attempts` times: each one needs new servers.
pub async fn shrink<F>(mut steps: Vec<Step>, mut attempts: usize, differs: F) -> Result<Vec<Step>>
where
    F: AsyncFn(&[Step]) -> Result<Option<(usize, Difference)>>,
{
    let mut size = steps.len().div_ceil(2);
    loop {
        let mut removed = false;
        // From the end: what matters is mostly near the difference.
        let mut end = steps.len() - 1;
        while end > 0 && attempts > 0 {
            let begin = end.saturating_sub(size);
            let rest: Vec<Step> = steps[..begin].iter().chain(&steps[end..]).cloned().collect();
            attempts -= 1;
            if let Some((at, _)) = differs(&rest).await? {
                steps = rest[..=at].to_vec();
                removed = true;
            }
            end = begin.min(steps.len() - 1);
        }
        if attempts == 0 || steps.len() == 1 || (size == 1 && !removed) {
            return Ok(steps);
        }
        size = (size / 2).max(1);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::step::{Call, Who};

    #[tokio::test]
    async fn only_the_steps_that_a_difference_needs_are_left() {
        let step = |n: usize| Step {
            who: Who::Token(n),
            http: false,
            call: Call::unary("KV/Put", json!({})),
        };
        let needed = [Who::Token(3), Who::Token(40), Who::Token(99)];
        let differs = async |steps: &[Step]| {
            let all = needed.iter().all(|who| steps.iter().any(|step| step.who == *who));
            Ok(all.then(|| (steps.len() - 1, Difference::new("", "", ""))))
        };
        let left = shrink((0..100).map(step).collect(), 1000, differs)
            .await
            .expect("no step fails");
        assert_eq!(left.into_iter().map(|step| step.who).collect::<Vec<_>>(), needed);
    }
}
