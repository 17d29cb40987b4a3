//! How often which amounts were used. What was seen a half-life ago counts half. Pure.

use std::time::{Duration, SystemTime};

use skiff_proto::Timestamp;
use skiff_proto::model::HistogramCheckpoint;

/// Half a day's, a day's and two days' old samples weigh 0.7, 0.5 and 0.25.
const HALF_LIFE: Duration = Duration::from_secs(24 * 3600);
/// Half-lives after which all weights are made smaller, so that none becomes too large to count.
const MAX_EXPONENT: f64 = 100.0;
/// Each bucket is so much wider than the one before.
const GROWTH: f64 = 1.05;
/// Less weight than this is none.
const EPSILON: f64 = 0.0001;
/// The weight of the heaviest bucket in a checkpoint.
const CHECKPOINT_WEIGHT: f64 = 10_000.0;

/// What the buckets hold: the first one is `first` wide, the last one begins at about `most`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Scale {
    first: f64,
    most: f64,
}

/// Cores: 0.01 to 1000.
pub const CPU: Scale = Scale { first: 0.01, most: 1000.0 };
/// Bytes: 10 MB to 1 TB.
pub const MEMORY: Scale = Scale { first: 1e7, most: 1e12 };

impl Scale {
    fn count(self) -> usize {
        self.position(self.most).ceil() as usize + 1
    }

    /// In buckets, with a fraction.
    fn position(self, value: f64) -> f64 {
        (value * (GROWTH - 1.0) / self.first + 1.0).ln() / GROWTH.ln()
    }

    fn bucket(self, value: f64) -> usize {
        if value < self.first { 0 } else { (self.position(value) as usize).min(self.count() - 1) }
    }

    /// Where a bucket begins.
    fn start(self, bucket: usize) -> f64 {
        let power = GROWTH.powi(i32::try_from(bucket).unwrap_or(i32::MAX));
        self.first * (power - 1.0) / (GROWTH - 1.0)
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct Histogram {
    scale: Scale,
    weights: Vec<f64>,
    total: f64,
    /// A sample of this time has its plain weight; later ones count for more.
    reference: Option<SystemTime>,
}

/// Half-lives from one time to another; negative when it is earlier.
fn half_lives(from: SystemTime, to: SystemTime) -> f64 {
    let seconds = match to.duration_since(from) {
        Ok(after) => after.as_secs_f64(),
        Err(before) => -before.duration().as_secs_f64(),
    };
    seconds / HALF_LIFE.as_secs_f64()
}

impl Histogram {
    pub fn new(scale: Scale) -> Self {
        Self { scale, weights: vec![0.0; scale.count()], total: 0.0, reference: None }
    }

    pub fn is_empty(&self) -> bool {
        self.total < EPSILON
    }

    pub fn add(&mut self, value: f64, weight: f64, at: SystemTime) {
        let weight = weight * self.factor(at);
        self.weights[self.scale.bucket(value)] += weight;
        self.total += weight;
    }

    /// Takes back a sample that was added with the same weight and time.
    pub fn subtract(&mut self, value: f64, weight: f64, at: SystemTime) {
        let weight = weight * self.factor(at);
        let known = &mut self.weights[self.scale.bucket(value)];
        *known = (*known - weight).max(0.0);
        self.total = (self.total - weight).max(0.0);
    }

    /// Treats all samples as taken this much earlier.
    pub fn move_back(&mut self, step: Duration) {
        self.reference = self.reference.map(|reference| reference - step);
    }

    fn factor(&mut self, at: SystemTime) -> f64 {
        let reference = *self.reference.get_or_insert(at);
        let exponent = half_lives(reference, at);
        if exponent <= MAX_EXPONENT {
            return exponent.exp2();
        }
        let shrink = (-exponent).exp2();
        self.weights.iter_mut().for_each(|weight| *weight *= shrink);
        self.total *= shrink;
        self.reference = Some(at);
        1.0
    }

    /// The amount that this share of all uses stayed below: the end of its bucket. 0 when empty.
    pub fn percentile(&self, share: f64) -> f64 {
        if self.is_empty() {
            return 0.0;
        }
        let (threshold, mut sum) = (share * self.total, 0.0);
        let last = self.weights.iter().rposition(|weight| *weight >= EPSILON).unwrap_or(0);
        let reached = self.weights[..last].iter().position(|weight| {
            sum += weight;
            sum >= threshold
        });
        let bucket = reached.unwrap_or(last);
        // The last bucket has no end.
        self.scale.start((bucket + 1).min(self.weights.len() - 1))
    }

    /// In ten thousandths of the heaviest bucket.
    pub fn checkpoint(&self) -> HistogramCheckpoint {
        let heaviest = self.weights.iter().copied().fold(0.0, f64::max);
        let share = |weight: f64| (weight / heaviest * CHECKPOINT_WEIGHT).round() as u32;
        let buckets = self.weights.iter().enumerate().filter(|(_, weight)| **weight > 0.0);
        let buckets = buckets.map(|(at, weight)| (at as u32, share(*weight)));
        HistogramCheckpoint {
            reference_timestamp: self.reference.map(Timestamp::seconds),
            bucket_weights: buckets.filter(|(_, weight)| *weight > 0).collect(),
            total_weight: self.total,
        }
    }

    /// Buckets that this scale does not have are left out.
    pub fn restore(scale: Scale, from: &HistogramCheckpoint) -> Self {
        let mut histogram = Self::new(scale);
        let sum: f64 = from.bucket_weights.values().map(|weight| f64::from(*weight)).sum();
        let total = from.total_weight;
        if sum <= 0.0 || !total.is_finite() || total <= 0.0 {
            return histogram;
        }
        for (bucket, weight) in &from.bucket_weights {
            if let Some(known) = histogram.weights.get_mut(*bucket as usize) {
                *known = f64::from(*weight) * total / sum;
                histogram.total += *known;
            }
        }
        histogram.reference = from.reference_timestamp.map(|at| at.system_time());
        histogram
    }
}

#[cfg(test)]
mod tests {
    use skiff_client::testing::random::check_seeds;

    use super::*;

    fn day(number: f64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs_f64(1_700_000_000.0 + number * 86400.0)
    }

    /// Bucket 36 reaches from 0.96 to 1.02 cores: 0.2 · (1.05^37 − 1).
    #[test]
    fn an_amount_is_told_by_the_end_of_its_bucket() {
        let mut histogram = Histogram::new(CPU);
        assert_eq!(histogram.percentile(0.9), 0.0);
        histogram.add(1.0, 1.0, day(0.0));
        assert!((histogram.percentile(0.9) - 1.0163).abs() < 0.001);
        histogram.add(0.001, 10.0, day(0.0));
        assert!((histogram.percentile(0.5) - 0.01).abs() < 1e-9, "the first bucket");
        assert!((histogram.percentile(0.95) - 1.0163).abs() < 0.001);
    }

    #[test]
    fn a_day_halves_the_weight() {
        let mut histogram = Histogram::new(CPU);
        histogram.add(4.0, 1.0, day(0.0));
        histogram.add(1.0, 1.0, day(1.0));
        // The older has a third of the weight.
        assert!(histogram.percentile(0.6) < 1.1);
        assert!(histogram.percentile(0.7) > 3.9);
    }

    #[test]
    fn a_year_later_weights_are_still_numbers() {
        let mut histogram = Histogram::new(MEMORY);
        for month in 0..36 {
            histogram.add(1e8, 1.0, day(f64::from(month) * 30.0));
        }
        assert!(histogram.total.is_finite() && !histogram.is_empty());
        // Its bucket is 14 MB wide.
        assert!((1e8..1.15e8).contains(&histogram.percentile(0.9)));
    }

    #[test]
    fn whatever_is_seen_percentiles_grow_and_checkpoints_tell_the_same() {
        check_seeds(|random| {
            let mut histogram = Histogram::new(CPU);
            let mut most: f64 = 0.0;
            for _ in 0..1 + random.below(50) {
                let value = random.below(100_000) as f64 / 1000.0;
                let at = day(random.below(300) as f64 / 10.0);
                histogram.add(value, 1.0 + random.below(5) as f64, at);
                most = most.max(value);
            }
            let shares = [0.1, 0.5, 0.9, 0.95, 1.0];
            let found = shares.map(|share| histogram.percentile(share));
            assert!(found.is_sorted(), "{found:?}");
            assert!(found[4] <= most * GROWTH + 0.011, "{found:?}, at most {most} was used");
            let json = serde_json::to_string(&histogram.checkpoint()).expect("writes");
            let read = serde_json::from_str(&json).expect("reads");
            let again = Histogram::restore(CPU, &read);
            let bucket = |value: f64| CPU.position(value).round();
            let moved = (bucket(again.percentile(0.9)) - bucket(found[2])).abs();
            assert!(moved <= 1.0, "{moved} buckets away");
        });
    }

    #[test]
    fn what_is_taken_back_was_never_there() {
        let mut histogram = Histogram::new(MEMORY);
        histogram.add(1e9, 1.0, day(0.0));
        histogram.add(5e9, 1.0, day(0.5));
        histogram.subtract(5e9, 1.0, day(0.5));
        assert!(histogram.percentile(1.0) < 1.1e9);
        histogram.subtract(1e9, 1.0, day(0.0));
        assert!(histogram.is_empty());
    }
}
