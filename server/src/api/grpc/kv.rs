// SPDX-License-Identifier: Apache-2.0
//! The responses of KV that are larger than one small message.
//!
//! Owns      the encoding of responses to ranges and transactions if they may be large, and the chunks of
//!           `RangeStream`.
//! Holds     1. pairs that are read before the client reads anything are few, or have a reservation from the pool for
//!              responses;
//!           2. a compressed response is made as a whole. If it is too large for that, or finds no memory, it is
//!              sent uncompressed.

use super::{
    GrpcCall, UnaryResponse,
    chunk::ChunkMessage,
    large_response::{AMPLE_READ_BYTES, ReverseEncoder},
    message::{MessageEncoding, RequestStream},
    observed::StreamLoad,
    prev_kv::PreviousPairs,
    status::RpcStatus,
};
use cairn_core::{
    convert,
    validate::{TxnPath, txn_path},
};
use cairn_host::{
    memory::Account,
    net::transport::response_memory::{FREE_BYTES, ResponseShare},
};
use cairn_insight::audit::AuditOperation;
use cairn_member::{Member, RangeChunks, TxnResult};
use cairn_mvcc::{OpDone, RangeDone, RangeParts, TxnDone};
use cairn_proto::{
    etcdserverpb::{RangeRequest, ResponseHeader, TxnRequest},
    serve::{RangeResponse, TxnResponse},
};
use futures_util::{Stream, stream};
use prost::Message as _;

/// This much of the ranges is read at once, if the memory budget allows it.
const FIRST_BYTES: usize = 64 << 10;
/// A larger response is not compressed.
const COMPRESSED_BYTES_MAX: u64 = 16 << 20;

/// Reserves memory for the first pairs, just before they are read. Returns how many bytes to read.
fn reserve_first_read(account: &Account, wanted: usize, share: &mut Option<ResponseShare>) -> usize {
    *share = account.try_reserve_response(wanted);
    if share.is_some() { wanted } else { FREE_BYTES }
}

/// How a response with pairs is made.
enum ResponseForm {
    Whole(Option<ResponseShare>),
    Pieces,
}

fn choose_form(account: &Account, encoding: MessageEncoding, bytes: u64) -> ResponseForm {
    if bytes <= FREE_BYTES as u64 {
        return ResponseForm::Whole(None);
    }
    let is_compressed = encoding == MessageEncoding::Gzip && bytes <= COMPRESSED_BYTES_MAX;
    if is_compressed && let Some(share) = account.try_reserve_response(bytes as usize) {
        return ResponseForm::Whole(Some(share));
    }
    ResponseForm::Pieces
}

/// Returns the response to a Range.
pub(super) async fn range(
    call: &GrpcCall,
    request: RangeRequest,
) -> Result<UnaryResponse<RangeResponse>, RpcStatus> {
    let member = &call.member;
    let account = &call.account;
    let encoding = call.encoding;
    call.audit(|audit| audit.note_operation(AuditOperation::Get, &request.key, &request.range_end));
    if request.serializable && call.is_behind_client() {
        Box::pin(call.catch_up_with_client()).await?;
    }
    let is_list = !request.range_end.is_empty();
    let mut share = None;
    let bytes_max = || {
        reserve_first_read(
            account,
            if is_list && account.may_read_ahead() { AMPLE_READ_BYTES } else { FIRST_BYTES },
            &mut share,
        )
    };
    let (header, parts) = member.range_in_parts_with(request, bytes_max).await?;
    call.audit(|audit| audit.note_result(Some(&header), None));
    if let ResponseForm::Whole(share) = choose_form(account, encoding, parts.field_bytes()) {
        return Ok(UnaryResponse::with(
            convert::range_response(read_all_pairs(member, parts).await?, header),
            share,
        ));
    }
    let mut message = ReverseEncoder::default();
    range_fields(&mut message, header, parts);
    Ok(UnaryResponse::Pieces(message.finish(member, account, share, None)?))
}

/// Reads all pairs of a range.
async fn read_all_pairs(member: &Member, mut parts: RangeParts) -> Result<RangeDone, RpcStatus> {
    let mut kvs = parts.take_first();
    while parts.left() > 0 {
        let next;
        (next, parts) = member.next_pairs(parts, usize::MAX).await?;
        kvs.extend(next);
    }
    Ok(RangeDone { revision: parts.revision(), kvs, count: parts.count(), more: parts.more() })
}

fn range_fields(message: &mut ReverseEncoder, header: ResponseHeader, parts: RangeParts) {
    let tail = RangeResponse { more: parts.more(), count: parts.count(), ..RangeResponse::default() };
    message.fields(tail.encode_to_vec());
    message.pairs(parts);
    message.fields(RangeResponse { header: Some(header), ..RangeResponse::default() }.encode_to_vec());
}

/// Returns the response to a Txn.
pub(super) async fn txn(
    call: &GrpcCall,
    request: TxnRequest,
) -> Result<UnaryResponse<TxnResponse>, RpcStatus> {
    let member = &call.member;
    let account = &call.account;
    let encoding = call.encoding;
    call.audit(|audit| audit.note_txn(&request));
    if call.is_behind_client() && txn_path(&request) == TxnPath::Serializable {
        Box::pin(call.catch_up_with_client()).await?;
    }
    let previous = PreviousPairs::default().with_txn(&request).reserve(member, account).await;
    let mut share = None;
    let bytes_max = || reserve_first_read(account, FIRST_BYTES, &mut share);
    let TxnResult { header, done, mut ranges } = member.txn_in_parts_with(request, bytes_max).await?;
    call.audit(|audit| audit.note_txn_result(&done));
    if let ResponseForm::Whole(share) =
        choose_form(account, encoding, ranges.iter().map(RangeParts::field_bytes).sum())
    {
        let mut read = Vec::with_capacity(ranges.len());
        for parts in ranges {
            read.push(read_all_pairs(member, parts).await?);
        }
        let mut read = read.into_iter();
        let mut next = |_| Ok::<_, RpcStatus>(read.next().expect("each range of a transaction was read"));
        let response = convert::txn_response(done, header, &mut next)?;
        return Ok(UnaryResponse::with(response, share.or(previous)));
    }
    let mut message = ReverseEncoder::default();
    txn_fields(&mut message, header, done, &mut ranges);
    Ok(UnaryResponse::Pieces(message.finish(member, account, share, previous)?))
}

/// Writes the fields of a transaction's response. `ranges` has its ranges in order, and this function takes them from
/// the end.
fn txn_fields(
    message: &mut ReverseEncoder,
    header: ResponseHeader,
    done: TxnDone,
    ranges: &mut Vec<RangeParts>,
) {
    /// The number of the field `responses`, and those of its variants.
    const RESPONSES: u32 = 3;
    const RANGE: u32 = 1;
    const TXN: u32 = 4;
    for op in done.responses.into_iter().rev() {
        message.message(RESPONSES, |message| match op {
            OpDone::Range(deferred) => {
                let parts = ranges.pop().expect("each range of a transaction was read");
                let header = convert::header_inside(deferred.revision);
                message.message(RANGE, |message| range_fields(message, header, parts));
            }
            OpDone::Txn(done) => {
                message.message(TXN, |message| txn_fields(message, ResponseHeader::default(), done, ranges));
            }
            op @ (OpDone::Put(_) | OpDone::Delete(_)) => {
                message.fields(convert::write_response(op).encode_to_vec())
            }
        });
    }
    let head = TxnResponse { header: Some(header), succeeded: done.succeeded, responses: Vec::new() };
    message.fields(head.encode_to_vec());
}

/// Streams the chunks of a range (KV-27 to KV-31). The member decides where to cut them.
pub(super) async fn range_stream(
    call: &GrpcCall,
    load: &StreamLoad,
    mut messages: RequestStream<RangeRequest>,
) -> Result<impl Stream<Item = Result<ChunkMessage, RpcStatus>> + use<>, RpcStatus> {
    let request = messages.only().await?;
    let account = call.account.clone();
    load.set_key(&request.key);
    call.audit(|audit| audit.note_operation(AuditOperation::Get, &request.key, &request.range_end));
    if request.serializable && call.is_behind_client() {
        call.catch_up_with_client().await?;
    }
    let chunks = call.member.range_stream(request).await?;
    Ok(stream::unfold(Some(chunks), move |chunks: Option<RangeChunks>| {
        let account = account.clone();
        async move {
            let mut chunks = chunks?;
            // This covers the read. The stream's body reserves the chunk again, until the client has read it.
            let _share = account.reserve_response(chunks.next_bytes()).await;
            match chunks.next_part().await? {
                Ok((pairs, others)) => {
                    Some((Ok(ChunkMessage::new(pairs.into_field(), others)), Some(chunks)))
                }
                Err(error) => Some((Err(error.into()), None)),
            }
        }
    }))
}
