//! Protocol buffers with small buffers: most messages are short, and a call at each end would
//! otherwise begin by allocating twice 8 KiB. And with few fields: an empty entry of a list has two bytes on its way, and in memory
//! more than a hundred.

pub(crate) mod unary;

use std::marker::PhantomData;

use bytes::Buf as _;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic::{Code, Status};
use tonic_prost::ProstCodec;
use tonic_types::{ErrorDetails, StatusExt as _};

/// The domain of every error. The generated code imports this module, so it is defined here.
pub(crate) const ERROR_DOMAIN: &str = "coterie.v1";

/// Fits a small request or answer; larger ones grow it once, to their size.
const BUFFER_BYTES: usize = 512;
/// How much of a stream is gathered before it is handed on.
const YIELD_BYTES: usize = 32 << 10;

/// Fields that a message may have, elements of lists included. The longest that is ever sent, a page of a scan, has some ten
/// thousand.
const FIELDS_MAX: usize = 1 << 16;

fn small_buffers() -> BufferSettings {
    BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
}

/// A codec of messages `T` out and `U` in.
#[derive(Debug)]
pub struct SmallBuffers<T, U> {
    messages: PhantomData<(T, U)>,
}

impl<T, U> Default for SmallBuffers<T, U> {
    fn default() -> Self {
        Self { messages: PhantomData }
    }
}

impl<T, U> Codec for SmallBuffers<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = <ProstCodec<T, U> as Codec>::Encoder;
    type Decoder = FewFields<<ProstCodec<T, U> as Codec>::Decoder>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstCodec::<T, U>::raw_encoder(small_buffers())
    }

    fn decoder(&mut self) -> Self::Decoder {
        FewFields(ProstCodec::<T, U>::raw_decoder(small_buffers()))
    }
}

/// Decodes messages that have no more than so many fields.
#[derive(Debug)]
pub struct FewFields<D>(D);

impl<D: Decoder<Error = Status>> Decoder for FewFields<D> {
    type Item = D::Item;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<D::Item>, Status> {
        // A field has two bytes at least. What has arrived lies in one piece.
        if source.remaining() > 2 * FIELDS_MAX && has_too_many_fields(source.chunk()) {
            return Err(too_many_fields());
        }
        self.0.decode(source)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0.buffer_settings()
    }
}

fn too_many_fields() -> Status {
    let verdict = [("outcome".into(), "known".into()), ("retry".into(), "safe".into())];
    Status::with_error_details(
        Code::InvalidArgument,
        format!("a message is limited to {FIELDS_MAX} fields; the request was not started"),
        ErrorDetails::with_error_info("INVALID_REQUEST", ERROR_DOMAIN, verdict),
    )
}

/// What is no message has none: decoding it tells what is wrong.
fn has_too_many_fields(mut message: &[u8]) -> bool {
    for _ in 0..FIELDS_MAX {
        if message.is_empty() {
            return false;
        }
        let skipped = decode_key(&mut message)
            .and_then(|(tag, kind)| skip_field(kind, tag, &mut message, DecodeContext::default()));
        if skipped.is_err() {
            return false;
        }
    }
    !message.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_of_lists_are_counted_and_bytes_are_not() {
        let empty = |count| [0x0a, 0].repeat(count);
        assert!(!has_too_many_fields(&empty(FIELDS_MAX)));
        assert!(has_too_many_fields(&empty(FIELDS_MAX + 1)));
        let value = crate::SetRequest { value: empty(FIELDS_MAX * 2).into(), ..Default::default() };
        assert!(!has_too_many_fields(&value.encode_to_vec()));
        assert!(!has_too_many_fields(&[0xff; 64]));
    }
}
