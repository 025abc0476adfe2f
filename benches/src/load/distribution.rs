//! Which key a request uses: uniform, Zipf, or each in turn.

use std::str::FromStr;

use rand::{SeedableRng, rngs::SmallRng};
use rand_distr::{Distribution as _, Zipf};

const DEFAULT_THETA: f64 = 0.99;

/// A choice of distribution: `uniform`, `zipf`, `zipf:1.1` or `sequential`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum DistributionKind {
    /// Every key is equally likely.
    Uniform,
    /// The probability of the key of rank r is proportional to r^-theta.
    Zipf {
        /// The exponent; 0.99 is YCSB's.
        theta: f64,
    },
    /// Keys in order, again and again.
    Sequential,
}

impl FromStr for DistributionKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, parameter) = match text.split_once(':') {
            Some((name, parameter)) => (name, Some(parameter)),
            None => (text, None),
        };
        match (name, parameter) {
            ("uniform", None) => Ok(Self::Uniform),
            ("sequential", None) => Ok(Self::Sequential),
            ("zipf", None) => Ok(Self::Zipf { theta: DEFAULT_THETA }),
            ("zipf", Some(parameter)) => match parameter.parse::<f64>() {
                Ok(theta) if theta > 0.0 && theta <= 10.0 => Ok(Self::Zipf { theta }),
                _ => Err(format!("{parameter:?} is no exponent between 0 and 10")),
            },
            _ => Err(format!("{text:?} is none of uniform, zipf[:theta], sequential")),
        }
    }
}

/// Draws key numbers below a bound.
#[derive(Debug, Clone)]
pub struct Distribution {
    keys: u64,
    sampler: Sampler,
}

#[derive(Debug, Clone)]
enum Sampler {
    Uniform,
    Zipf { zipf: Zipf<f64>, stride: u64 },
    Sequential { next: u64 },
}

impl Distribution {
    /// A distribution over `0..keys` (at least one key).
    pub fn new(kind: DistributionKind, keys: u64) -> Self {
        let keys = keys.max(1);
        let sampler = match kind {
            DistributionKind::Uniform => Sampler::Uniform,
            DistributionKind::Zipf { theta } => match Zipf::new(keys as f64, theta) {
                Ok(zipf) => Sampler::Zipf { zipf, stride: scatter_stride(keys) },
                Err(_) => Sampler::Uniform,
            },
            DistributionKind::Sequential => Sampler::Sequential { next: 0 },
        };
        Self { keys, sampler }
    }

    /// The next key number.
    pub fn draw(&mut self, rng: &mut fastrand::Rng) -> u64 {
        match &mut self.sampler {
            Sampler::Uniform => rng.u64(..self.keys),
            // Multiply by `stride` to scatter the hot keys, which would otherwise have neighbouring names.
            Sampler::Zipf { zipf, stride } => {
                let rank = zipf.sample(&mut SmallRng::seed_from_u64(rng.u64(..))) as u64 - 1;
                (u128::from(rank) * u128::from(*stride) % u128::from(self.keys)) as u64
            }
            Sampler::Sequential { next } => {
                let n = *next;
                *next = if n + 1 == self.keys { 0 } else { n + 1 };
                n
            }
        }
    }
}

/// A multiplier without common divisor with `keys`, so that multiplying permutes `0..keys`.
fn scatter_stride(keys: u64) -> u64 {
    let mut stride = (keys as f64 * 0.618_033_988_75) as u64 | 1;
    while gcd(stride, keys) != 1 {
        stride += 1;
    }
    stride
}

fn gcd(mut a: u64, mut b: u64) -> u64 {
    while b != 0 {
        (a, b) = (b, a % b);
    }
    a
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scattering_reaches_every_key_exactly_once() {
        for keys in [1u64, 2, 6, 1000, 4096, 99_991] {
            let stride = scatter_stride(keys);
            let mut seen = vec![false; keys as usize];
            for rank in 0..keys {
                seen[(rank * stride % keys) as usize] = true;
            }
            assert!(seen.iter().all(|&hit| hit), "{keys} keys");
        }
    }

    #[test]
    fn every_draw_is_a_key_of_the_keyspace() {
        let mut rng = fastrand::Rng::with_seed(3);
        for kind in ["uniform", "zipf", "zipf:1.2", "sequential"] {
            for keys in [1u64, 2, 1000] {
                let mut distribution = Distribution::new(kind.parse().expect("a known name"), keys);
                for _ in 0..1000 {
                    assert!(distribution.draw(&mut rng) < keys, "{kind}");
                }
            }
        }
    }

    #[test]
    fn unknown_distributions_are_rejected() {
        for bad in ["normal", "zipf:x", "zipf:0", "uniform:1"] {
            assert!(bad.parse::<DistributionKind>().is_err(), "{bad}");
        }
    }
}
