//! Trains a dictionary by FastCOVER, Zstandard's variant of COVER (Liao et al., *Effective construction of relative
//! Lempel-Ziv dictionaries*, WWW 2016). Its time is linear in the sample, whatever the bytes are.
#![allow(unsafe_code)]

use zstd::zstd_safe::zstd_sys::{
    ZDICT_fastCover_params_t, ZDICT_isError, ZDICT_params_t, ZDICT_trainFromBuffer_fastCover,
};

/// The maximum size of a dictionary. Twice the size would save only 1 to 3 % more.
const DICTIONARY_LEN_MAX: usize = 64 * 1024;
/// The sample is at least this many times as long as its dictionary.
const SAMPLE_TO_DICTIONARY_RATIO_MIN: usize = 8;

/// Trains a dictionary on `pieces`. Returns `None` if there are too few.
///
/// Calls the C function directly. The `zstd` crate's safe trainer tries several parameters, which takes five times as
/// long, and 10 MB from an allocator that the node does not measure.
pub(super) fn train<'a>(pieces: impl Iterator<Item = &'a [u8]> + Clone) -> Option<Vec<u8>> {
    let lens: Vec<usize> = pieces.clone().map(<[u8]>::len).collect();
    let sample = pieces.collect::<Vec<_>>().concat();
    let mut dictionary = vec![0; (sample.len() / SAMPLE_TO_DICTIONARY_RATIO_MIN).min(DICTIONARY_LEN_MAX)];

    let parameters = ZDICT_fastCover_params_t {
        k: 600,
        d: 8,
        f: 17,
        steps: 0,
        nbThreads: 0,
        splitPoint: 1.0,
        accel: 1,
        shrinkDict: 0,
        shrinkDictMaxRegression: 0,
        zParams: ZDICT_params_t { compressionLevel: crate::compressed::LEVEL, notificationLevel: 0, dictID: 0 },
    };

    let count = u32::try_from(lens.len()).ok()?;
    // SAFETY: the output has the given length, `lens` has `count` items, and their sum is the length of `sample`. The
    // library keeps none of the pointers.
    let len = unsafe {
        let out = dictionary.as_mut_ptr().cast();
        let capacity = dictionary.len();
        let len =
            ZDICT_trainFromBuffer_fastCover(out, capacity, sample.as_ptr().cast(), lens.as_ptr(), count, parameters);
        (ZDICT_isError(len) == 0).then_some(len)?
    };

    dictionary.truncate(len);
    Some(dictionary)
}
