// SPDX-License-Identifier: Apache-2.0
//! Tells a peer whether this member has free disk space.
//!
//! Owns      the response.
//! Never     measures the disk: it reports the last measurement.

use crate::{
    handle::Member,
    peer::{client::disk_space::FULL, transport::http::reply},
};
use cairn_host::net::transport::body::ResponseBody;
use http::{Response, StatusCode};

pub fn serve(member: &Member) -> Response<ResponseBody> {
    reply(StatusCode::OK, if member.shortage().borrow().is_some() { FULL } else { "room\n" })
}
