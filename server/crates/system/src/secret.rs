//! Numbers that must not be predictable: seeds of hash functions and of random choices.

/// A random number from the system.
///
/// `fastrand` is not suitable: its next number follows from the previous one, and some of its numbers are public, such
/// as the node's id.
///
/// # Panics
/// If the system provides no randomness, which happens only in a sandbox that forbids the system call.
pub fn secure_random_u64() -> u64 {
    // In a simulation all random numbers must follow from its seed.
    #[cfg(feature = "testing")]
    if crate::clock::simulated::times().is_some() {
        return fastrand::u64(..);
    }
    getrandom::u64().expect("the system gives random numbers")
}
