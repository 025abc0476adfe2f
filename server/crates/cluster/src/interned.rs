//! An array that stores equal values once. Most of the 16,384 slots have the same row and state as many others.

use std::{hash::Hash, sync::Arc};

use hashbrown::HashSet;

/// A value for each slot.
#[derive(Debug, Default)]
pub(crate) struct Interned<T> {
    by_slot: Box<[Arc<T>]>,
    /// Each distinct value, once. Bound: the values in `by_slot`.
    distinct: HashSet<Arc<T>>,
}

impl<T: Default + Eq + Hash> Interned<T> {
    pub(crate) fn new(slots: u16) -> Self {
        let value = Arc::<T>::default();
        Self { by_slot: vec![value.clone(); slots.into()].into(), distinct: HashSet::from_iter([value]) }
    }

    pub(crate) fn len(&self) -> usize {
        self.by_slot.len()
    }

    pub(crate) fn get(&self, slot: u16) -> &T {
        &self.by_slot[usize::from(slot)]
    }

    pub(crate) fn set(&mut self, slot: u16, value: T) {
        if *self.get(slot) == value {
            return;
        }
        let shared = self.distinct.get(&value).cloned();
        let shared = shared.unwrap_or_else(|| self.distinct.get_or_insert(Arc::new(value)).clone());
        let before = std::mem::replace(&mut self.by_slot[usize::from(slot)], shared);
        // Only `before` and `distinct` still refer to the old value, so no slot uses it.
        if Arc::strong_count(&before) == 2 {
            self.distinct.remove(&before);
            self.distinct.shrink_to(4 * self.distinct.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_in_use_is_stored_once() {
        let mut interned = Interned::new(8);
        let mut plain = [0_u8; 8];
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..1000 {
            let slot = rng.u16(..8);
            let value = rng.u8(..6);
            interned.set(slot, value);
            plain[usize::from(slot)] = value;
            assert!((0..8).map(|slot| *interned.get(slot)).eq(plain));
            assert_eq!(interned.distinct.len(), plain.iter().collect::<HashSet<_>>().len());
        }
    }
}
