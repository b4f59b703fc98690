//! Unary calls, for the stubs that `proto/generate` writes.
//!
//! tonic's client and server are generic over the messages, so they would compile anew for each
//! method. Here tonic sees one pair of types for all methods: it sends an [`Outgoing`] message, and
//! receives bytes that the caller decodes. Neither is copied.

use std::pin::Pin;

use bytes::{Buf as _, Bytes};
use prost::Message;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codec::{
    BufferSettings, Codec, DecodeBuf, Decoder, EnabledCompressionEncodings, EncodeBuf, Encoder,
};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{Body as HttpBody, BoxFuture, StdError, http};
use tonic::server::UnaryService;
use tonic::{GrpcMethod, Request, Response, Status, client, server};

use super::{FewFields, small_buffers};

/// Calls the method at `path`, which has the form `/SERVICE/METHOD`.
pub(crate) async fn call<T, R: Message + Default>(
    client: &mut client::Grpc<T>,
    request: Request<impl Message + 'static>,
    path: &'static str,
) -> Result<Response<R>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError>,
{
    let (metadata, message, extensions) =
        send(client, request.map(Outgoing::new), path).await?.into_parts();
    match decode(message) {
        Ok(message) => Ok(Response::from_parts(metadata, message, extensions)),
        Err(error) => Err(Status::with_metadata(error.code(), error.message(), metadata)),
    }
}

/// Answers `request` with `method`. Each pair holds a setting for requests, and one for responses.
pub(crate) fn serve<B, M, R, Answer>(
    compression: (EnabledCompressionEncodings, EnabledCompressionEncodings),
    bytes_max: (Option<usize>, Option<usize>),
    request: http::Request<B>,
    method: impl FnOnce(Request<M>) -> Answer + Send + 'static,
) -> BoxFuture<http::Response<Body>, !>
where
    B: HttpBody + Send + 'static,
    B::Error: Into<StdError> + Send,
    M: Message + Default,
    R: Message + 'static,
    Answer: Future<Output = Result<Response<R>, Status>> + Send,
{
    let method = Method(Some(Box::new(|request| {
        Box::pin(async {
            let (metadata, extensions, message) = request.into_parts();
            let request = Request::from_parts(metadata, extensions, decode(message)?);
            Ok(method(request).await?.map(Outgoing::new))
        })
    })));
    method.answer(compression, bytes_max, request)
}

/// The future is boxed because the compiler would copy a bare one into every caller's module.
fn send<T>(
    client: &mut client::Grpc<T>,
    mut request: Request<Outgoing>,
    path: &'static str,
) -> Pin<Box<impl Future<Output = Result<Response<Bytes>, Status>>>>
where
    T: GrpcService<Body>,
    T::ResponseBody: Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError>,
{
    Box::pin(async move {
        let not_ready =
            |error: StdError| Status::unknown(format!("Service was not ready: {error}"));
        client.ready().await.map_err(|error| not_ready(error.into()))?;
        let (service, method) = path[1..].split_once('/').expect("a path has two parts");
        request.extensions_mut().insert(GrpcMethod::new(service, method));
        client.unary(request, PathAndQuery::from_static(path), AnyMessages).await
    })
}

fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::internal(error.to_string()))
}

/// A message of any type, which has yet to be encoded.
struct Outgoing(Box<dyn FnOnce(&mut EncodeBuf<'_>) + Send + Sync>);

impl Outgoing {
    fn new(message: impl Message + 'static) -> Self {
        Self(Box::new(move |buffer| message.encode_raw(buffer)))
    }
}

type Reply = BoxFuture<Response<Outgoing>, Status>;

/// A service's method for one call. It is `None` once it has been called.
struct Method(Option<Box<dyn FnOnce(Request<Bytes>) -> Reply + Send>>);

impl Method {
    fn answer<B>(
        self,
        compression: (EnabledCompressionEncodings, EnabledCompressionEncodings),
        bytes_max: (Option<usize>, Option<usize>),
        request: http::Request<B>,
    ) -> BoxFuture<http::Response<Body>, !>
    where
        B: HttpBody + Send + 'static,
        B::Error: Into<StdError> + Send,
    {
        let mut server = server::Grpc::new(AnyMessages)
            .apply_compression_config(compression.0, compression.1)
            .apply_max_message_size_config(bytes_max.0, bytes_max.1);
        Box::pin(async move { Ok(server.unary(self, request).await) })
    }
}

impl UnaryService<Bytes> for Method {
    type Response = Outgoing;
    type Future = Reply;

    fn call(&mut self, request: Request<Bytes>) -> Reply {
        self.0.take().expect("a unary call has one request")(request)
    }
}

/// The codec, with the buffers and the limit on fields of [`SmallBuffers`](super::SmallBuffers).
struct AnyMessages;

impl Codec for AnyMessages {
    type Encode = Outgoing;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = FewFields<Self>;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> FewFields<Self> {
        FewFields(Self)
    }
}

impl Encoder for AnyMessages {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.0(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffers()
    }
}

impl Decoder for AnyMessages {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, source: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(source.copy_to_bytes(source.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        small_buffers()
    }
}
