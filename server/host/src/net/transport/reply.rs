// SPDX-License-Identifier: Apache-2.0
//! The response of a service.
//!
//! Owns      the short forms for gRPC, whose headers HTTP/2 has ready, and their long form as a `Response`.
//! Holds     both forms give a client the same fields and bytes.

use super::body::ResponseBody;
use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, HeaderValue, Response, header::CONTENT_TYPE};
use http_body::Frame;
use http_body_util::StreamBody;

pub enum ServiceResponse {
    /// A gRPC call has succeeded with one small message. The bytes begin with the message's header.
    Message(Bytes),
    /// The messages and the trailers of a gRPC call.
    Messages(ResponseBody),
    Http(Box<Response<ResponseBody>>),
}

/// As an extension of a response: HTTP/2 refuses the stream instead, so that the client sends the request again.
#[derive(Clone)]
pub struct RefuseStream;

impl From<Response<ResponseBody>> for ServiceResponse {
    fn from(response: Response<ResponseBody>) -> ServiceResponse {
        ServiceResponse::Http(Box::new(response))
    }
}

impl ServiceResponse {
    pub fn into_response(self) -> Response<ResponseBody> {
        let mut response = match self {
            ServiceResponse::Message(message) => Response::new(one_message(message)),
            ServiceResponse::Messages(body) => Response::new(body),
            ServiceResponse::Http(response) => return *response,
        };
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        response
    }
}

/// Returns the body of a gRPC call that has succeeded with this message.
pub fn one_message(message: Bytes) -> ResponseBody {
    let frames = [Frame::data(message), success()].map(Ok::<_, tonic::Status>);
    ResponseBody::from(tonic::body::Body::new(StreamBody::new(stream::iter(frames)))).impatient()
}

/// Returns the trailers of a gRPC call that has succeeded.
pub fn success() -> Frame<Bytes> {
    Frame::trailers(HeaderMap::from_iter([(tonic::Status::GRPC_STATUS, HeaderValue::from_static("0"))]))
}
