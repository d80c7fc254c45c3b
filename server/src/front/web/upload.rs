// SPDX-License-Identifier: Apache-2.0
//! Reads the bodies of HTTP requests.
//!
//! Owns      how large and how slow a body may be.
//! Holds     a refused body is still read to its end, within bounds. Otherwise the connection or the stream is reset
//!           while the client sends, and curl loses the answer.
//! Never     interprets a body.

use crate::transport::upload::Upload;
use bytes::{Buf, Bytes};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// At most this much of an unused body is read, for at most this time.
const UNUSED_BYTES_MAX: usize = 2 << 20;
const UNUSED_LIMIT: Duration = Duration::from_secs(10);
/// The same for the rest of a body that is too large.
const EXCESS_BYTES_MAX: usize = 64 << 20;
/// The time for a body that is used.
const BODY_LIMIT: Duration = Duration::from_secs(60);

pub async fn read(mut body: Upload, bytes_max: usize) -> Result<Bytes, Status> {
    let whole = async {
        // One buffer, because a list of tiny frames would take many times their bytes.
        let (mut limited, mut whole) = (Limited::new(&mut body, bytes_max), Vec::new());
        while let Some(frame) = limited.frame().await {
            match frame {
                Ok(frame) => whole.extend_from_slice(frame.data_ref().map_or(&[], |data| data)),
                Err(error) if error.is::<LengthLimitError>() => return Ok(None),
                Err(error) => return Err(Status::invalid_argument(error.to_string())),
            }
        }
        Ok(Some(whole))
    };
    let whole = timeout(BODY_LIMIT, whole).await;
    match whole.map_err(|_| Status::deadline_exceeded("the body of the request did not end in time"))?? {
        Some(whole) => Ok(whole.into()),
        None => {
            skip(body, EXCESS_BYTES_MAX).await;
            Err(Status::resource_exhausted(format!(
                "the body of the request is larger than {bytes_max} bytes"
            )))
        }
    }
}

/// Reads a body that nothing needs.
pub async fn pass_over<B: http_body::Body + Unpin>(body: B) {
    skip(body, UNUSED_BYTES_MAX).await;
}

async fn skip<B: http_body::Body + Unpin>(mut body: B, mut left: usize) {
    let read = async {
        while let Some(Ok(frame)) = body.frame().await {
            match left.checked_sub(frame.data_ref().map_or(0, Buf::remaining)) {
                Some(rest) => left = rest,
                None => return,
            }
        }
    };
    // After the time limit the response is sent anyway.
    drop(timeout(UNUSED_LIMIT, read).await);
}
