//! Read access to a request's arguments, for code that does not know how they are stored.

/// The arguments of one command; index 0 is its name.
pub trait Arguments: Sync {
    /// The number of arguments, including the name.
    fn len(&self) -> usize;
    /// The argument at `index`. Empty if there is none.
    fn get(&self, index: usize) -> &[u8];
}
