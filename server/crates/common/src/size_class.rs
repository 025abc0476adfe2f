//! The allocator's size classes, which let an entry use its whole block.

/// The block size that jemalloc returns for a request of `size` bytes, with its default classes: multiples of 16 up to
/// 128, then four classes per doubling.
///
/// Entries always request exactly a class size. So the size of an entry's block follows from the lengths that it
/// contains, and a value can grow or shrink in place within its class. This works with any other allocator, too.
#[inline]
pub const fn round_up(size: usize) -> usize {
    if size <= 8 {
        return 8;
    }
    if size <= 128 {
        return (size + 15) & !15;
    }
    let doubling = usize::BITS - (size - 1).leading_zeros() - 1;
    let step = 1usize << (doubling - 2);
    (size + step - 1) & !(step - 1)
}

/// The largest class that is not larger than `size`.
#[inline]
pub const fn round_down(size: usize) -> usize {
    match size {
        0..=15 => size & 8,
        16..=128 => size & !15,
        _ => {
            let doubling = usize::BITS - size.leading_zeros() - 1;
            size & !((1usize << (doubling - 2)) - 1)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{round_down, round_up};

    #[test]
    fn sizes_round_to_the_classes_of_jemalloc() {
        for (size, class) in [
            (1, 8),
            (9, 16),
            (88, 96),
            (128, 128),
            (129, 160),
            (160, 160),
            (161, 192),
            (256, 256),
            (257, 320),
            (4097, 5120),
        ] {
            assert_eq!(round_up(size), class, "for {size}");
        }
    }

    #[test]
    fn a_class_rounds_to_itself() {
        for size in 1..20_000 {
            let class = round_up(size);
            assert!(class >= size);
            assert_eq!(round_up(class), class);
            let below = round_down(size);
            assert_eq!(round_up(below.max(8)), below.max(8));
            assert!(below <= size && (below == class || round_up(below + 1) == class), "for {size}");
        }
    }
}
