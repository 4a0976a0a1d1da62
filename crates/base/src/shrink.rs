//! [`Shrink`]: lets tests lower the sizes of caches, buffers and thresholds, so that rare paths become common.

use std::ops::RangeInclusive;

/// Chooses small limits from a seed. The default, which all shipped programs use, changes none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shrink(Option<u64>);

impl Shrink {
    /// The limits of a seed.
    pub fn by(seed: u64) -> Shrink {
        Shrink(Some(seed))
    }

    /// The limit called `name`: `usual`, or else a value from `small`, with each order of magnitude equally likely.
    /// It is never above `usual`. It depends only on the seed and the name, so a new limit changes no other.
    pub fn limit<T: Ord + TryFrom<u32>>(self, name: &str, usual: T, small: RangeInclusive<u32>) -> T {
        let Some(seed) = self.0 else { return usual };
        let random = name
            .bytes()
            .fold(mix(seed), |hash, byte| mix(hash ^ u64::from(byte)));
        let (min, max) = small.into_inner();
        let low = min << (random as u32 % (max / min).ilog2().max(1));
        let high = if low <= max / 4 { 2 * low } else { max };
        match T::try_from(low + (random >> 32) as u32 % (high - low + 1)) {
            Ok(value) if value < usual => value,
            _ => usual,
        }
    }
}

/// One step of SplitMix64.
fn mix(word: u64) -> u64 {
    let word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn seeds_cover_the_range_and_never_raise_a_limit() {
        let all = |name, usual: u64| (0..1000).map(move |seed| Shrink::by(seed).limit(name, usual, 3..=40));
        assert_eq!(BTreeSet::from_iter(all("a", 100)), (3..=40).collect());
        assert_eq!(all("a", 10).max(), Some(10));
        assert!(all("a", 100).ne(all("b", 100)));
        assert_eq!(Shrink::default().limit("a", 100, 3..=40), 100);
    }
}
