//! Protobuf for gRPC, with a limit on the fields of an append.
//!
//! An append may have 48 MiB, for its batch. Filled with empty `expect_versions` instead, it would
//! take a second and a gigabyte to decode, so its fields are counted first.

use std::any::TypeId;

use bytes::Buf as _;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tonic::Status;
use tonic::codec::{self, DecodeBuf};
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};

use crate::v1::{
    AppendAfterLoadRequest, AppendIfRequest, AppendRequest, AppendStreamRequest,
    CommandStreamRequest, QueryTagsRequest,
};

/// Limit on an append's fields at all depths: ten times what the most expected versions need.
const APPEND_FIELDS_MAX: usize = 30_000;

/// The messages whose fields are counted.
#[derive(Clone, Copy)]
enum Counted {
    Command,
    /// Has an append as its field 2.
    Wrapper,
    Append,
    AppendIf,
    /// Has the items of a query as its field 2.
    Query,
    Flat,
}

#[derive(Debug)]
pub(crate) struct Codec<T, U>(ProstCodec<T, U>);

#[derive(Debug)]
pub(crate) struct Decoder<U>(ProstDecoder<U>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(ProstCodec::default())
    }
}

impl<T, U> codec::Codec for Codec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = Decoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        self.0.encoder()
    }

    fn decoder(&mut self) -> Self::Decoder {
        Decoder(self.0.decoder())
    }
}

impl<U: Message + Default + 'static> codec::Decoder for Decoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        if has_too_many_fields::<U>(message.chunk()) {
            let text = format!("an append has more than {APPEND_FIELDS_MAX} protobuf fields");
            return Err(Status::out_of_range(text));
        }
        self.0.decode(message)
    }
}

fn has_too_many_fields<U: 'static>(message: &[u8]) -> bool {
    let kind = match TypeId::of::<U>() {
        id if id == TypeId::of::<CommandStreamRequest>() => Counted::Command,
        id if id == TypeId::of::<AppendAfterLoadRequest>() => Counted::Wrapper,
        id if id == TypeId::of::<AppendStreamRequest>() => Counted::Wrapper,
        id if id == TypeId::of::<AppendRequest>() => Counted::Append,
        id if id == TypeId::of::<AppendIfRequest>() => Counted::AppendIf,
        id if id == TypeId::of::<QueryTagsRequest>() => Counted::Query,
        _ => return false,
    };
    let mut count = 0;
    count_fields(message, kind, &mut count);
    count > APPEND_FIELDS_MAX
}

impl Counted {
    /// The message in a field.
    fn nested(self, number: u32) -> Option<Counted> {
        match (self, number) {
            (Self::Command, 2) => Some(Self::Wrapper),
            (Self::Command, 4) | (Self::AppendIf, 1) => Some(Self::Query),
            (Self::Command, 5) => Some(Self::AppendIf),
            (Self::Wrapper | Self::AppendIf, 2) => Some(Self::Append),
            (Self::Append, 6) | (Self::Query, 2) => Some(Self::Flat),
            _ => None,
        }
    }
}

/// Counts fields until it passes the limit or reaches malformed bytes, where decoding stops too.
fn count_fields(mut message: &[u8], kind: Counted, count: &mut usize) -> Option<()> {
    while !message.is_empty() && *count <= APPEND_FIELDS_MAX {
        *count += 1;
        match decode_key(&mut message).ok()? {
            (number, WireType::LengthDelimited) if let Some(nested) = kind.nested(number) => {
                let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
                count_fields(message.split_off(..length)?, nested, count)?;
            }
            // The fields inside a group are counted one by one.
            (_, WireType::StartGroup | WireType::EndGroup) => {}
            (number, wire_type) => {
                skip_field(wire_type, number, &mut message, DecodeContext::default()).ok()?
            }
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::KeyVersion;

    #[test]
    fn the_fields_of_an_append_are_limited_alone_and_in_a_stream() {
        for (versions, is_refused) in [(1_000, false), (APPEND_FIELDS_MAX / 2, true)] {
            let append = AppendRequest {
                batch: vec![0x30; 1 << 20].into(),
                expect_versions: vec![KeyVersion { key: "a".into(), version: 1 }; versions],
                ..AppendRequest::default()
            };
            assert_eq!(has_too_many_fields::<AppendRequest>(&append.encode_to_vec()), is_refused);
            let streamed = AppendStreamRequest { request_id: 1, append: Some(append) };
            let bytes = streamed.encode_to_vec();
            assert_eq!(has_too_many_fields::<AppendStreamRequest>(&bytes), is_refused);
        }
    }
}
