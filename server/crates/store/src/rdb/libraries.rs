//! Libraries of functions, as FUNCTION DUMP and FUNCTION RESTORE exchange them: for each an opcode and its text.

use super::{
    RestoreChecks, RestoreError, VERSION, append_footer, checked_body, encode, file::opcode::LIBRARY, input::Input,
};

/// The limit for all decompressed texts together.
const EXPANDED_LEN_MAX: usize = 16 * 1024 * 1024;

/// Encodes the libraries' source code as a FUNCTION DUMP payload.
pub fn dump<'t>(texts: impl Iterator<Item = &'t [u8]>) -> Vec<u8> {
    let mut payload = Vec::new();
    for text in texts {
        payload.push(LIBRARY);
        encode::byte_string(&mut payload, text);
    }
    append_footer(&mut payload, VERSION);
    payload
}

/// Decodes the libraries' source code from a FUNCTION DUMP payload.
///
/// # Errors
/// See [`RestoreError`].
pub fn restore(payload: &[u8]) -> Result<Vec<Vec<u8>>, RestoreError> {
    let mut input = Input::of_payload(checked_body(payload, RestoreChecks::ALL)?.0, EXPANDED_LEN_MAX);
    let mut texts = Vec::new();
    while !input.rest().is_empty() {
        if input.read_byte() != Ok(LIBRARY) {
            return Err(RestoreError::Format);
        }
        texts.push(input.read_string().map_err(|_| RestoreError::Format)?.into_owned());
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_come_back_and_other_values_are_refused() {
        let texts = [b"#!lua name=a\n".to_vec(), vec![b'x'; 70_000]];
        let payload = dump(texts.iter().map(Vec::as_slice));
        assert_eq!(restore(&payload).as_deref(), Ok(&texts[..]));
        assert_eq!(restore(&payload[1..]), Err(RestoreError::Footer));
        let mut string = vec![0, 1, b'x'];
        append_footer(&mut string, VERSION);
        assert_eq!(restore(&string), Err(RestoreError::Format));
    }
}
