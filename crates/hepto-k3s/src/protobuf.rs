//! Reads and writes protobuf messages without their schema.

/// The number and the encoded value of a protobuf field.
pub type Field<'a> = (u64, &'a [u8]);

pub fn field(message: &[u8], number: u64) -> Option<&[u8]> {
    Some(fields(message)?.iter().find(|field| field.0 == number)?.1)
}

/// Splits a message. Kubernetes and etcd use only the wire types VARINT (0) and LEN (2).
pub fn fields(mut message: &[u8]) -> Option<Vec<Field<'_>>> {
    let mut fields = Vec::new();
    while !message.is_empty() {
        let (tag, _) = varint(&mut message)?;
        let (length, encoded) = varint(&mut message)?;
        fields.push(match tag & 7 {
            0 => (tag >> 3, encoded),
            2 => (tag >> 3, message.split_off(..length.try_into().ok()?)?),
            _ => return None,
        });
    }
    Some(fields)
}

fn varint<'a>(input: &mut &'a [u8]) -> Option<(u64, &'a [u8])> {
    let encoded = input.split_off(..input.iter().position(|byte| *byte < 0x80)? + 1)?;
    let value = encoded
        .iter()
        .rfold(0, |value, byte| value << 7 | u64::from(byte & 0x7f));
    Some((value, encoded))
}

/// Decodes an unsigned varint.
pub fn integer(mut encoded: &[u8]) -> Option<u64> {
    Some(varint(&mut encoded)?.0)
}

/// Encodes a string or a nested message. A message is the concatenation of its fields.
pub fn encode_field(number: u64, value: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::new();
    push_varint(&mut encoded, number << 3 | 2);
    push_varint(&mut encoded, value.len() as u64);
    encoded.extend_from_slice(value);
    encoded
}

/// Encodes an unsigned integer.
pub fn encode_integer(number: u64, value: u64) -> Vec<u8> {
    let mut encoded = Vec::new();
    push_varint(&mut encoded, number << 3);
    push_varint(&mut encoded, value);
    encoded
}

fn push_varint(output: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        output.push(value as u8 | 0x80);
        value >>= 7;
    }
    output.push(value as u8);
}
