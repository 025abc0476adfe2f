//! The string format, the two encodings compared with each other, and the estimates.

use proptest::prelude::*;

use super::*;

const SPARSE_MAX_BYTES: usize = 3000;

fn hll_of(elements: impl IntoIterator<Item = u64>, sparse_max_bytes: usize) -> Vec<u8> {
    let mut hll = create();
    for element in elements {
        add(&mut hll, element.to_string().as_bytes(), sparse_max_bytes).expect("valid");
    }
    hll
}

#[test]
fn empty_hll_has_the_bytes_of_redis() {
    assert_eq!(create(), b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0\x7f\xff");
    assert_eq!(count(&create()), Ok(0));
}

#[test]
fn hll_has_the_bytes_that_valkey_writes() {
    let mut hll = create();
    for element in ["a", "b", "c", "hello", "foo", "bar", "1", "2", "3"] {
        assert_eq!(add(&mut hll, element.as_bytes(), SPARSE_MAX_BYTES), Ok(true));
    }
    let header = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80";
    let runs = b"\\\xb3\x90@\xb1\x80C\x8b\x80C\n\x80C\x15\x80C\xc4\x80F\xc8\x84Jb\x8cA\x97\x80BZ";
    assert_eq!(hll, [&header[..], &runs[..]].concat());
}

#[test]
fn few_elements_are_counted_exactly() {
    assert_eq!(count(&hll_of(1..=5, SPARSE_MAX_BYTES)), Ok(5));
    assert_eq!(count(&hll_of(1..=10, SPARSE_MAX_BYTES)), Ok(10));
}

#[test]
fn adding_a_known_element_changes_nothing() {
    let mut hll = hll_of(0..100, SPARSE_MAX_BYTES);
    let before = hll.clone();
    assert_eq!(add(&mut hll, b"42", SPARSE_MAX_BYTES), Ok(false));
    assert_eq!(hll, before);
}

#[test]
fn estimates_stay_within_their_error_when_the_encoding_changes() {
    let mut hll = create();
    for number in 1..=100_000u64 {
        add(&mut hll, format!("element {number}").as_bytes(), SPARSE_MAX_BYTES).expect("valid");
        if number % 5000 == 0 {
            let estimate = count(&hll).expect("valid") as f64;
            assert!((estimate / number as f64 - 1.0).abs() < 0.03, "{estimate} of {number}");
        }
    }
    assert_eq!(validate(&hll), Ok(HllEncoding::Dense));
}

#[test]
fn a_sparse_string_never_exceeds_its_limit() {
    for limit in [20, 100, 500, 3000] {
        let mut hll = create();
        for number in 0..5000u64 {
            add(&mut hll, &number.to_le_bytes(), limit).expect("valid");
            if validate(&hll) == Ok(HllEncoding::Dense) {
                break;
            }
            assert!(hll.len() <= limit, "{} > {limit}", hll.len());
        }
        assert_eq!(validate(&hll), Ok(HllEncoding::Dense));
    }
}

#[test]
fn the_cache_is_filled_by_counting_and_emptied_by_adding() {
    let mut hll = hll_of(0..3, SPARSE_MAX_BYTES);
    assert_eq!(hll[15], 0x80);
    assert_eq!(count_and_cache(&mut hll), Ok((3, true)));
    assert_eq!(hll[15], 0);
    assert_eq!(count_and_cache(&mut hll), Ok((3, false)));
    assert_eq!(add(&mut hll, b"2", SPARSE_MAX_BYTES), Ok(false));
    assert_eq!(hll[15], 0);
    assert_eq!(add(&mut hll, b"new", SPARSE_MAX_BYTES), Ok(true));
    assert_eq!(hll[15], 0x80);
}

#[test]
fn foreign_and_corrupted_strings_have_different_errors() {
    let good = hll_of(0..3, SPARSE_MAX_BYTES);
    let mut trailing = good.clone();
    trailing.extend(b"hello");
    assert_eq!(count(&trailing), Err(HllError::Corrupted));
    assert_eq!(count(b"bar"), Err(HllError::NotHll));
    for (at, byte) in [(0, b'0'), (4, b'x'), (4, 0)] {
        let mut broken = good.clone();
        broken[at] = byte;
        assert_eq!(count(&broken), Err(HllError::NotHll), "byte {at} = {byte}");
    }
    assert_eq!(add(&mut good[..HEADER_BYTES].to_vec(), b"x", SPARSE_MAX_BYTES), Err(HllError::Corrupted));
}

#[test]
fn a_union_counts_each_element_once() {
    let a = hll_of(0..3, SPARSE_MAX_BYTES);
    let b = hll_of(1..4, SPARSE_MAX_BYTES);
    let c = hll_of(2..5, SPARSE_MAX_BYTES);
    assert_eq!(estimate_union_count([&a, &b, &c]), Ok(5));
    let mut target = create();
    merge(&mut target, [&a, &b, &c], SPARSE_MAX_BYTES).expect("valid");
    assert_eq!(validate(&target), Ok(HllEncoding::Sparse));
    assert_eq!(count(&target), Ok(5));
}

#[test]
fn union_with_a_dense_hll_is_dense() {
    let mut dense = hll_of(0..3, SPARSE_MAX_BYTES);
    to_dense(&mut dense).expect("valid");
    let mut target = hll_of(5..8, SPARSE_MAX_BYTES);
    merge(&mut target, [&dense], SPARSE_MAX_BYTES).expect("valid");
    assert_eq!(validate(&target), Ok(HllEncoding::Dense));
    assert_eq!(count(&target), Ok(6));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn both_encodings_hold_the_same_registers(elements in proptest::collection::vec(any::<u64>(), 0..800)) {
        let sparse = hll_of(elements.iter().copied(), usize::MAX);
        let dense = hll_of(elements.iter().copied(), 0);
        prop_assert_eq!(registers(&sparse), registers(&dense));
        prop_assert_eq!(count(&sparse), count(&dense));
        let mut promoted = sparse.clone();
        to_dense(&mut promoted).expect("valid");
        prop_assert_eq!(registers(&promoted), registers(&dense));
    }

    #[test]
    fn corrupted_strings_never_cause_a_panic(elements in proptest::collection::vec(any::<u64>(), 0..600), at: usize, byte: u8, cut: usize) {
        let mut hll = hll_of(elements, SPARSE_MAX_BYTES);
        let place = at % hll.len();
        hll[place] = byte;
        hll.truncate(hll.len() - cut % 3);
        let _ = (count(&hll), estimate_union_count([&hll, &create()]), registers(&hll));
        let _ = merge(&mut create(), [&hll], SPARSE_MAX_BYTES);
        let _ = add(&mut hll, b"x", SPARSE_MAX_BYTES);
        let _ = to_dense(&mut hll);
    }
}

#[test]
fn a_dense_string_is_added_to_in_place() {
    let mut grown = create();
    to_dense(&mut grown).unwrap();
    let mut in_place = grown.clone();
    for element in 0u32..1000 {
        let element = element.to_le_bytes();
        assert_eq!(add_dense(&mut in_place, &element), add(&mut grown, &element, 3000));
    }
    assert_eq!(in_place, grown);
    assert_eq!(add_dense(&mut create(), b"a"), Err(HllError::NotHll));
}

#[test]
fn runs_of_a_sparse_string_are_described() {
    let mut hll = create();
    assert_eq!(describe_runs(&hll), Ok(Some("Z:16384".to_owned())));
    add(&mut hll, b"a", 3000).unwrap();
    let runs = describe_runs(&hll).unwrap().unwrap();
    assert!(runs.contains(" v:"), "{runs}");
    to_dense(&mut hll).unwrap();
    assert_eq!(describe_runs(&hll), Ok(None));
}
