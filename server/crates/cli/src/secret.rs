//! `rondache secret`: a secret for the nodes of a new cluster.

/// A new secret: 128 random bits in hexadecimal.
///
/// # Errors
/// The system provides no randomness.
pub fn generate() -> Result<String, getrandom::Error> {
    let mut bits = [0; 16];
    getrandom::fill(&mut bits)?;
    Ok(format!("{:032x}", u128::from_be_bytes(bits)))
}

#[cfg(test)]
mod tests {
    use rondache_protocol::bus::secret::SECRET_LEN_MIN;

    use super::*;

    #[test]
    fn secrets_are_long_enough_and_unique() {
        let one = generate().unwrap();
        let other = generate().unwrap();
        assert!(one.len() >= SECRET_LEN_MIN && one != other);
    }
}
