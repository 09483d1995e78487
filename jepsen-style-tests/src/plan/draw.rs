//! Random choices for generating faults.

/// A random generator, and the ranges of the possible targets.
pub struct Draw<'a> {
    pub rng: &'a mut fastrand::Rng,
    /// Node ids are `1..=nodes`.
    pub nodes: u64,
    /// Partition numbers are `0..partitions`.
    pub partitions: u32,
}

impl Draw<'_> {
    /// A random node id.
    pub fn label(&mut self) -> u64 {
        self.rng.u64(1..=self.nodes)
    }

    /// A random partition of the main topic.
    pub fn partition(&mut self) -> u32 {
        self.rng.u32(..self.partitions)
    }

    /// A number with a uniformly drawn order of magnitude, so that small and large values both
    /// occur.
    pub fn log_uniform(&mut self, min: u64, max: u64) -> u64 {
        log_uniform(self.rng, min, max)
    }
}

/// See [`Draw::log_uniform`]. `min` is at least 1.
pub(super) fn log_uniform(rng: &mut fastrand::Rng, min: u64, max: u64) -> u64 {
    // Use integers, so that every machine draws the same: first a power of two, then a value.
    let low = min.max(1).ilog2();
    let high = max.max(1).ilog2();
    let doubling = rng.u32(low..=high);
    let least = (1_u64 << doubling).max(min);
    let most = (1_u64 << doubling).saturating_mul(2).saturating_sub(1).min(max);
    rng.u64(least..=most.max(least))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_and_great_numbers_are_drawn_as_often() {
        let mut rng = fastrand::Rng::with_seed(1);
        let drawn: Vec<u64> = (0..1_000).map(|_| log_uniform(&mut rng, 10, 10_000)).collect();
        assert!(drawn.iter().all(|number| (10..=10_000).contains(number)));
        let small = drawn.iter().filter(|number| **number < 316).count();
        assert!((350..=650).contains(&small), "{small}");
    }

    #[test]
    fn bounds_may_be_equal() {
        let mut rng = fastrand::Rng::with_seed(1);
        assert_eq!(log_uniform(&mut rng, 5, 5), 5);
    }
}
