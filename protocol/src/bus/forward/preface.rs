//! PREFACE and TURN frames.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::{ForwardError, Reader};

/// Optional metadata of a FORWARD frame, which most requests do not need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preface {
    /// For a command that was blocked at the slot's previous owner: its rank among the waiting clients. Otherwise 0.
    pub turn: u64,
    /// The client's address and name, for the owner's logs. A name is cut to 255 bytes.
    pub client: Option<(SocketAddr, String)>,
    /// For a command on all keys, such as KEYS: a bitmap of the slots that the receiver must process. Otherwise empty.
    pub slots: Vec<u8>,
}

impl Preface {
    /// Appends the payload to `buf`.
    pub fn encode(&self, buf: &mut Vec<u8>) {
        let (ip, port, name) = match &self.client {
            Some((SocketAddr::V4(addr), name)) => (addr.ip().to_ipv6_mapped(), addr.port(), name.as_bytes()),
            Some((SocketAddr::V6(addr), name)) => (*addr.ip(), addr.port(), name.as_bytes()),
            None => (Ipv6Addr::UNSPECIFIED, 0, &[][..]),
        };
        let name_len = u8::try_from(name.len()).unwrap_or(u8::MAX);
        buf.extend_from_slice(&self.turn.to_le_bytes());
        buf.extend_from_slice(&ip.to_bits().to_le_bytes());
        buf.extend_from_slice(&port.to_le_bytes());
        buf.push(name_len);
        buf.extend(name.iter().take(name_len.into()));
        buf.extend_from_slice(&self.slots);
    }

    /// Decodes a payload.
    ///
    /// # Errors
    /// The payload is cut short.
    pub fn decode(payload: &[u8]) -> Result<Self, ForwardError> {
        let mut reader = Reader(payload);
        let turn = reader.u64()?;
        let ip = Ipv6Addr::from_bits(u128::from_le_bytes(reader.array()?));
        let addr = SocketAddr::new(IpAddr::V6(ip).to_canonical(), u16::from_le_bytes(reader.array()?));
        let name_len = reader.u8()?;
        let name = String::from_utf8_lossy(reader.take(name_len.into())?).into_owned();
        Ok(Self { turn, client: (!ip.is_unspecified()).then_some((addr, name)), slots: reader.0.to_vec() })
    }
}

/// Appends a TURN payload.
pub fn encode_turn(id: u64, turn: u64, buf: &mut Vec<u8>) {
    buf.extend([id, turn].map(u64::to_le_bytes).as_flattened());
}

/// Decodes a TURN payload: the id of a FORWARD frame, and its blocked request's rank among the waiting clients.
///
/// # Errors
/// The payload is cut short.
pub fn decode_turn(payload: &[u8]) -> Result<(u64, u64), ForwardError> {
    let mut reader = Reader(payload);
    Ok((reader.u64()?, reader.u64()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preface_keeps_its_bytes() {
        let preface = Preface { turn: 1, client: Some((([2, 3, 4, 5], 6).into(), "n".to_owned())), slots: vec![7] };
        let mut bytes = Vec::new();
        preface.encode(&mut bytes);
        assert_eq!(bytes, [&[1][..], &[0; 7], &[5, 4, 3, 2, 255, 255], &[0; 10], &[6, 0, 1, b'n', 7]].concat());
        assert_eq!(Preface::decode(&bytes), Ok(preface));
    }
}
