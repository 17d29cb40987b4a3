//! The flags of image garbage collection.

use std::time::Duration;

use clap::Args;
use skiff_kubelet::config::image_gc::Policy;

use super::{Faults, over};

#[derive(Debug, Clone, Default, Args)]
pub struct ImageGcArgs {
    /// Disk usage at which unused images are removed. 100 disables this [default: 85]
    #[arg(long, value_name = "PERCENT")]
    pub image_gc_high_threshold: Option<u8>,
    /// Disk usage at which the removal of unused images stops [default: 80]
    #[arg(long, value_name = "PERCENT")]
    pub image_gc_low_threshold: Option<u8>,
    /// Minimum age of an unused image before it can be removed [default: 2m]
    #[arg(long, value_name = "DURATION")]
    pub minimum_image_ttl_duration: Option<String>,
    /// Remove images that are unused for this long, regardless of disk usage. `0s` disables this
    /// [default: 0s]
    #[arg(long, value_name = "DURATION")]
    pub image_maximum_gc_age: Option<String>,
}
over!(ImageGcArgs: image_gc_high_threshold image_gc_low_threshold minimum_image_ttl_duration image_maximum_gc_age);

pub(super) fn checked(args: &ImageGcArgs, faults: &mut Faults) -> Policy {
    let default = Policy::default();
    let high = args.image_gc_high_threshold.unwrap_or(default.high_threshold_percent);
    let low = args.image_gc_low_threshold.unwrap_or(default.low_threshold_percent);
    if high > 100 {
        faults.add("image-gc-high-threshold", high, "must be from 0 to 100");
    }
    if low >= high {
        let why = format!("must be less than --image-gc-high-threshold {high}");
        faults.add("image-gc-low-threshold", low, &why);
    }
    let min_age = faults.time(
        "minimum-image-ttl-duration",
        &args.minimum_image_ttl_duration,
        default.min_age,
    );
    let max_age = faults.time("image-maximum-gc-age", &args.image_maximum_gc_age, Duration::ZERO);
    let max_age = Some(max_age).filter(|age| !age.is_zero());
    if let Some(max_age) = max_age.filter(|age| *age <= min_age) {
        let why = format!("must be greater than --minimum-image-ttl-duration {min_age:?}");
        faults.add("image-maximum-gc-age", format!("{max_age:?}"), &why);
    }
    Policy { high_threshold_percent: high, low_threshold_percent: low, min_age, max_age }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_and_ages_must_be_in_order() {
        let mut faults = Faults::default();
        assert_eq!(checked(&ImageGcArgs::default(), &mut faults), Policy::default());
        let args = ImageGcArgs {
            image_gc_high_threshold: Some(101),
            image_gc_low_threshold: Some(101),
            minimum_image_ttl_duration: None,
            image_maximum_gc_age: Some("2m".into()),
        };
        checked(&args, &mut faults);
        assert_eq!(
            faults.0,
            [
                "--image-gc-high-threshold 101 must be from 0 to 100",
                "--image-gc-low-threshold 101 must be less than --image-gc-high-threshold 101",
                "--image-maximum-gc-age 120s must be greater than --minimum-image-ttl-duration 120s",
            ]
        );
    }
}
