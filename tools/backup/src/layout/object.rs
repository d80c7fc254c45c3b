// SPDX-License-Identifier: Apache-2.0
//! The bytes of an object: a plain header, the content, and a checksum.
//!
//! Owns      compression with zstd, encryption with age, and the faults that an object can have.
//! Holds     1. the checksum and the name can be checked without a key;
//!           2. the header has no key and no value;
//!           3. memory follows what an object has, and not what it claims.
//! Never     authenticates an object. A user with write access to the target can forge one.

use super::name::{ObjectId, ObjectName};
use crate::error::{BackupError, Result};
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient, pq, x25519};
use bytes::Bytes;
use cairn_insight::{ChangeBatch, ClockStep, RevisionFingerprint};
use prost::Message;
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeSet,
    io::{self, BufRead, BufReader, Read as _, Write as _},
    sync::Arc,
};

const MAGIC: &[u8; 8] = b"CAIRNBAK";
const FORMAT: u32 = 1;
/// The payload of a joined object is its segments, each whole and after its length.
const JOINED_FORMAT: u32 = 2;
const CHECKSUM_BYTES: usize = 32;
/// The length of a classic public key. A post-quantum one is truncated to it.
const RECIPIENT_CHARS_MAX: usize = 62;
/// The fastest level. A base competes with the members for the processor if they share a machine.
const ZSTD_LEVEL: i32 = 1;
/// A writer ends an object with the revision that takes its content past this size.
pub(crate) const CONTENT_BYTES: usize = 8 << 20;
/// A part ends with the pair that takes it past [`CONTENT_BYTES`], and no request has a pair of this size. A segment
/// has whole revisions, and so no such bound.
const PART_BYTES_MAX: u64 = 1 << 30;
/// A batch is one response of a member: a MiB of changes, one more pair, and all leases and users.
const BATCH_BYTES_MAX: u64 = 512 << 20;
/// This many first bytes of an object have its whole header.
pub const HEAD_BYTES: usize = 64 << 10;
/// Work on an object up to this size holds up nothing else.
pub(crate) const SMALL_BYTES_MAX: usize = 64 << 10;
pub(crate) const OBJECT_BYTES_MIN: u64 = (MAGIC.len() + CHECKSUM_BYTES) as u64;
/// The keys on the wire of the two fields of [`ObjectContent`].
const BATCH_KEY: u64 = 0x0a;
const COMPACTED_PARTS_KEY: u64 = 0x10;

#[derive(Clone, PartialEq, Message)]
pub struct ObjectHeader {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(string, tag = "2")]
    name: String,
    /// The public keys for which the content is encrypted.
    #[prost(string, repeated, tag = "3")]
    pub recipients: Vec<String>,
    /// The size of the content before compression.
    #[prost(uint64, tag = "4")]
    content_bytes: u64,
    /// The size of what lies between the header and the checksum.
    #[prost(uint64, tag = "5")]
    payload_bytes: u64,
    /// Of the last revision of a segment.
    #[prost(message, optional, tag = "6")]
    pub last: Option<RevisionFingerprint>,
    /// 0 if the history had no id.
    #[prost(fixed64, tag = "7")]
    pub history_id: u64,
    /// In the end of a base: the size of its live keys. Retention has no key for the content.
    #[prost(int64, optional, tag = "8")]
    pub live_bytes: Option<i64>,
    /// The end of a base has all steps of the leader's clock. A segment has those that its base lacks.
    #[prost(message, repeated, tag = "9")]
    pub clock_steps: Vec<ClockStep>,
    /// In the end of a base: the setting `cluster-name`, by which an operator identifies a timeline without a key.
    #[prost(string, tag = "10")]
    pub(crate) cluster_name: String,
}

/// What the writer of an object records in its header.
#[derive(Clone, Default)]
pub struct ObjectLabel {
    pub history_id: u64,
    pub last: Option<RevisionFingerprint>,
    pub live_bytes: Option<i64>,
    pub clock_steps: Vec<ClockStep>,
    pub(crate) cluster_name: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct ObjectContent {
    #[prost(message, repeated, tag = "1")]
    pub batches: Vec<ChangeBatch>,
    /// In the end of a base: how many of the first parts have no change above its compact revision.
    #[prost(uint32, tag = "2")]
    pub compacted_parts: u32,
}

/// Why an object is of no use.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ObjectFault {
    #[error("is missing")]
    Missing,
    #[error("is truncated: it has only {0} bytes")]
    Truncated(usize),
    #[error("is altered: it does not fit its checksum")]
    Altered,
    #[error("is foreign: it is no object of a backup")]
    NoObject,
    #[error("is foreign: it was written as {0}")]
    Foreign(String),
    #[error("is foreign: it is from another history than the other objects")]
    OtherHistory,
    #[error("is foreign: it claims {0} bytes, and no part of a base has so many")]
    TooLarge(u64),
    #[error("has format {0}, and this build reads formats up to {JOINED_FORMAT}: use a newer one")]
    Newer(u32),
    #[error("is encrypted for {0}: give that key with --identity-file")]
    WrongKey(String),
    #[error("cannot be read: {0}")]
    Unreadable(String),
}

/// Makes objects.
#[derive(Clone)]
pub struct ObjectEncoder {
    /// Each with its name for the header.
    recipients: Vec<(String, Arc<dyn Recipient + Send + Sync>)>,
}

impl ObjectEncoder {
    /// # Errors
    /// If a recipient is no public key of age. The error does not repeat it, because it may be a secret key.
    pub fn new(recipients: &[String]) -> Result<ObjectEncoder> {
        #[expect(deprecated, reason = "most keys of age are classic ones")]
        let parse = |text: &String| {
            let recipient: Arc<dyn Recipient + Send + Sync> = match text.parse::<x25519::Recipient>() {
                Ok(recipient) => Arc::new(recipient),
                Err(_) => Arc::new(text.parse::<pq::Recipient>().ok()?),
            };
            Some((recipient_name(text), recipient))
        };
        let advice = "--recipient takes public keys that begin with age1, as `age-keygen -y` prints them";
        let recipients = recipients.iter().map(parse).collect::<Option<_>>();
        let encoder = ObjectEncoder { recipients: recipients.ok_or_else(|| BackupError::usage(advice))? };
        // age refuses to mix post-quantum keys with others.
        encoder.encrypt(Vec::new()).map_err(|error| BackupError::usage(format!("--recipient: {error}")))?;
        Ok(encoder)
    }

    pub(crate) fn encrypts(&self) -> bool {
        !self.recipients.is_empty()
    }

    /// Returns whether the same keys read this object and those of this encoder.
    pub(crate) fn has_recipients_of(&self, header: &ObjectHeader) -> bool {
        BTreeSet::from_iter(self.recipients.iter().map(|(name, _)| name))
            == BTreeSet::from_iter(&header.recipients)
    }

    pub fn encode(&self, name: ObjectName, content: &ObjectContent, label: ObjectLabel) -> io::Result<Bytes> {
        let plain = content.encode_to_vec();
        let payload = self.encrypt(zstd::bulk::compress(&plain, ZSTD_LEVEL)?)?;
        let header = ObjectHeader {
            format: FORMAT,
            name: name.to_string(),
            recipients: self.recipients.iter().map(|(name, _)| name.clone()).collect(),
            content_bytes: plain.len() as u64,
            payload_bytes: payload.len() as u64,
            last: label.last,
            history_id: label.history_id,
            live_bytes: label.live_bytes,
            clock_steps: label.clock_steps,
            cluster_name: label.cluster_name,
        };
        Ok(frame(&header, &payload))
    }

    fn encrypt(&self, plain: Vec<u8>) -> io::Result<Vec<u8>> {
        if self.recipients.is_empty() {
            return Ok(plain);
        }
        let recipients = self.recipients.iter().map(|(_, recipient)| &**recipient as &dyn Recipient);
        let mut writer =
            Encryptor::with_recipients(recipients).map_err(io::Error::other)?.wrap_output(Vec::new())?;
        writer.write_all(&plain)?;
        writer.finish()
    }
}

/// Runs `work` on an object of this size. A small one takes less time than a switch of threads.
pub(crate) async fn off_thread_if_large<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    if bytes <= SMALL_BYTES_MAX {
        return Ok(work());
    }
    Ok(tokio::task::spawn_blocking(work).await?)
}

/// Like [`check`], but returns only the header, and checks a large object on another thread.
pub(crate) async fn checked_header(
    name: ObjectName,
    object: Bytes,
) -> Result<Result<ObjectHeader, ObjectFault>> {
    off_thread_if_large(object.len(), move || check(name, &object).map(|(header, _)| header)).await
}

/// Returns whether two fingerprints of one revision prove two histories. Either may lack a part.
pub(crate) fn are_different(one: RevisionFingerprint, other: RevisionFingerprint) -> bool {
    let has_other_second = one.second.zip(other.second).is_some_and(|(one, other)| one != other);
    let has_other_change = one.checksum.zip(other.checksum).is_some_and(|(one, other)| one != other);
    has_other_second || has_other_change
}

/// Returns a key as a header names it. Stored headers have this spelling.
fn recipient_name(key: &str) -> String {
    if key.len() <= RECIPIENT_CHARS_MAX {
        return key.to_owned();
    }
    let tail = RECIPIENT_CHARS_MAX / 4;
    format!("{}…{}", &key[..RECIPIENT_CHARS_MAX - tail - 1], &key[key.len() - tail..])
}

fn frame(header: &ObjectHeader, payload: &[u8]) -> Bytes {
    let mut object = [&MAGIC[..], &header.encode_length_delimited_to_vec(), payload].concat();
    object.extend(Sha256::digest(&object));
    object.into()
}

/// Makes one object of segments that have passed [`check`]. `last` is the header of the last one. They stay as they
/// are, so this needs no key, and two writers get the same bytes.
pub(crate) fn join(name: ObjectName, segments: &[Bytes], last: ObjectHeader) -> Bytes {
    let mut payload = Vec::new();
    for segment in segments {
        prost::encode_length_delimiter(segment.len(), &mut payload).expect("a vector grows");
        payload.extend_from_slice(segment);
    }
    let bytes = payload.len() as u64;
    let header = ObjectHeader {
        format: JOINED_FORMAT,
        name: name.to_string(),
        content_bytes: bytes,
        payload_bytes: bytes,
        ..last
    };
    frame(&header, &payload)
}

/// Returns how many bytes of an object are enough to check it, by its first [`HEAD_BYTES`].
pub(crate) fn bytes_to_read(name: ObjectName, head: &[u8]) -> u64 {
    let Some(mut rest) = head.strip_prefix(MAGIC) else { return 0 };
    match ObjectHeader::decode_length_delimited(&mut rest) {
        Ok(header) if excess(name, &header).is_none() => {
            // One more byte shows that something follows the checksum.
            let frame_bytes = head.len() - rest.len() + CHECKSUM_BYTES + 1;
            header.payload_bytes.saturating_add(frame_bytes as u64)
        }
        _ => 0,
    }
}

/// Returns the size that a header claims, if its kind of object cannot have that.
fn excess(name: ObjectName, header: &ObjectHeader) -> Option<u64> {
    let claimed = header.content_bytes.max(header.payload_bytes);
    (matches!(name.1, ObjectId::Part(..)) && claimed > PART_BYTES_MAX).then_some(claimed)
}

/// Checks an object's checksum and name. Returns its header and its payload.
///
/// # Errors
/// Any fault but those of the key and of the content.
pub fn check(name: ObjectName, object: &[u8]) -> Result<(ObjectHeader, &[u8]), ObjectFault> {
    let truncated = ObjectFault::Truncated(object.len());
    let Some(mut rest) = object.strip_prefix(MAGIC) else {
        return Err(if MAGIC.starts_with(object) { truncated } else { ObjectFault::NoObject });
    };
    let header_bytes = prost::decode_length_delimiter(rest).unwrap_or(usize::MAX);
    let is_short = rest.len() <= header_bytes;
    let header = ObjectHeader::decode_length_delimited(&mut rest);
    let header = header.map_err(|_| if is_short { truncated.clone() } else { ObjectFault::Altered })?;
    if let Some(claimed) = excess(name, &header) {
        return Err(ObjectFault::TooLarge(claimed));
    }
    let payload = rest.split_last_chunk::<CHECKSUM_BYTES>();
    let (payload, checksum) =
        payload.filter(|(payload, _)| payload.len() as u64 >= header.payload_bytes).ok_or(truncated)?;
    if Sha256::digest(&object[..object.len() - CHECKSUM_BYTES])[..] != checksum[..] {
        Err(ObjectFault::Altered)
    } else if header.format != FORMAT && header.format != JOINED_FORMAT {
        Err(ObjectFault::Newer(header.format))
    } else if header.name != name.to_string() {
        Err(ObjectFault::Foreign(header.name.escape_debug().to_string()))
    } else {
        Ok((header, payload))
    }
}

/// Reads objects.
#[derive(Default)]
pub struct ObjectDecoder {
    identities: Vec<Box<dyn Identity + Send + Sync>>,
}

impl ObjectDecoder {
    pub fn with_identities(identities: Vec<Box<dyn Identity + Send + Sync>>) -> ObjectDecoder {
        ObjectDecoder { identities }
    }

    /// # Errors
    /// If the file has no secret keys of age.
    pub fn new(identity_file: Option<String>) -> Result<ObjectDecoder> {
        let Some(path) = identity_file else { return Ok(ObjectDecoder::default()) };
        let read = || IdentityFile::from_file(path.clone())?.into_identities().map_err(io::Error::other);
        let identities =
            read().map_err(|error| BackupError::from(error).at(format_args!("--identity-file {path}")))?;
        Ok(ObjectDecoder { identities })
    }

    /// # Errors
    /// Any fault but [`ObjectFault::Missing`].
    pub fn decode(
        &self,
        name: ObjectName,
        object: &[u8],
    ) -> Result<(ObjectHeader, ObjectContent), ObjectFault> {
        let (header, payload) = check(name, object)?;
        let content = match header.format {
            JOINED_FORMAT => self.decode_joined(payload)?,
            _ => self.decode_payload(&header, payload)?,
        };
        Ok((header, content))
    }

    fn decode_joined(&self, mut payload: &[u8]) -> Result<ObjectContent, ObjectFault> {
        let mut content = ObjectContent::default();
        while !payload.is_empty() {
            let split = split_segment(&mut payload);
            let (header, inner) =
                split.ok_or_else(|| ObjectFault::Unreadable("it has no segments".to_owned()))?;
            content.batches.append(&mut self.decode_payload(&header, inner)?.batches);
        }
        Ok(content)
    }

    fn decode_payload(&self, header: &ObjectHeader, payload: &[u8]) -> Result<ObjectContent, ObjectFault> {
        let unreadable = |error: &dyn std::error::Error| ObjectFault::Unreadable(error.to_string());
        let decrypted = match header.recipients.as_slice() {
            [] => None,
            recipients => Some(self.decrypt(payload).map_err(|error| match error {
                DecryptError::NoMatchingKeys => {
                    ObjectFault::WrongKey(recipients.join(" and ").escape_debug().to_string())
                }
                other => unreadable(&other),
            })?),
        };
        let decoder = zstd::Decoder::with_buffer(decrypted.as_deref().unwrap_or(payload));
        let content =
            decoder.and_then(|decoder| read_content(BufReader::new(decoder.take(header.content_bytes))));
        content.map_err(|error| unreadable(&error))
    }

    fn decrypt(&self, payload: &[u8]) -> Result<Vec<u8>, DecryptError> {
        let identities = self.identities.iter().map(|identity| &**identity as &dyn Identity);
        let mut plain = Vec::with_capacity(payload.len());
        Decryptor::new_buffered(payload)?.decrypt(identities)?.read_to_end(&mut plain)?;
        Ok(plain)
    }
}

/// Takes the header and the payload of the next segment from a joined object, whose checksum covers both.
fn split_segment<'o>(joined: &mut &'o [u8]) -> Option<(ObjectHeader, &'o [u8])> {
    let bytes = prost::decode_length_delimiter(&mut *joined).ok()?;
    let mut segment = joined.split_off(..bytes)?.strip_prefix(MAGIC)?;
    let header = ObjectHeader::decode_length_delimited(&mut segment).ok()?;
    let (payload, _) = segment.split_last_chunk::<CHECKSUM_BYTES>()?;
    Some((header, payload))
}

/// Decodes one batch after the other, so a stream that is no content ends at its first bytes, however long it is.
fn read_content(mut plain: impl BufRead) -> io::Result<ObjectContent> {
    let mut content = ObjectContent::default();
    while !plain.fill_buf()?.is_empty() {
        let key = read_varint(&mut plain)?;
        let number = read_varint(&mut plain)?;
        match key {
            BATCH_KEY if number > BATCH_BYTES_MAX => {
                return Err(io::Error::other(format!(
                    "it claims {number} bytes for one response of a member"
                )));
            }
            BATCH_KEY => {
                let mut batch = Vec::with_capacity(number.min(CONTENT_BYTES as u64) as usize);
                if plain.by_ref().take(number).read_to_end(&mut batch)? as u64 != number {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                content.batches.push(ChangeBatch::decode(Bytes::from(batch))?);
            }
            COMPACTED_PARTS_KEY => {
                content.compacted_parts = u32::try_from(number).map_err(io::Error::other)?
            }
            _ => return Err(io::Error::other("it has no changes of a cluster")),
        }
    }
    Ok(content)
}

fn read_varint(plain: &mut impl BufRead) -> io::Result<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let mut byte = [0];
        plain.read_exact(&mut byte)?;
        number |= u64::from(byte[0] & 0x7f) << shift;
        if byte[0] < 0x80 {
            return Ok(number);
        }
    }
    Err(io::Error::other("it has a number that is too long"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_insight::ChangeRecord;

    fn name(line: u32) -> ObjectName {
        format!("00000000000000ab.{line}/changes/0000000000000000012-40-17-000000ff-9-0")
            .parse()
            .expect("a name")
    }

    fn content() -> ObjectContent {
        let changes = vec![ChangeRecord { pair: "a secret value".into(), ..Default::default() }];
        ObjectContent { batches: vec![ChangeBatch { changes, ..Default::default() }], compacted_parts: 0 }
    }

    #[test]
    fn every_cut_and_every_changed_byte_is_found() {
        let encoder = ObjectEncoder::new(&[]).expect("no keys");
        let object = encoder.encode(name(1), &content(), ObjectLabel::default()).expect("encodes");
        let decoder = ObjectDecoder::default();
        assert_eq!(decoder.decode(name(1), &object).map(|(_, content)| content), Ok(content()));
        assert_eq!(decoder.decode(name(2), &object), Err(ObjectFault::Foreign(name(1).to_string())));
        for at in 0..object.len() {
            assert_eq!(decoder.decode(name(1), &object[..at]), Err(ObjectFault::Truncated(at)));
            let mut altered = object.to_vec();
            altered[at] ^= 0x40;
            assert!(decoder.decode(name(1), &altered).is_err(), "byte {at}");
        }
    }

    #[test]
    fn a_joined_object_has_the_batches_of_its_segments() {
        let encoder = ObjectEncoder::new(&[]).expect("no keys");
        let segment = encoder.encode(name(1), &content(), ObjectLabel::default()).expect("encodes");
        let (header, _) = check(name(1), &segment).expect("it is sound");
        let joined = join(name(2), &[segment.clone(), segment], header);
        let (_, decoded) = ObjectDecoder::default().decode(name(2), &joined).expect("decodes");
        assert_eq!(decoded.batches, [content().batches, content().batches].concat());
    }

    #[test]
    fn an_object_gets_no_memory_for_what_it_only_claims() {
        let part: ObjectName = "00000000000000ab.1/bases/0000000000000000012-40-17-000000ff/000001.part"
            .parse()
            .expect("a name");
        let header = ObjectHeader { content_bytes: 4 << 30, payload_bytes: 9, ..ObjectHeader::default() };
        let head = [&MAGIC[..], &header.encode_length_delimited_to_vec()].concat();
        assert_eq!(check(part, &head).err(), Some(ObjectFault::TooLarge(4 << 30)));
        assert_eq!([bytes_to_read(part, &head), bytes_to_read(part, &[0; 100])], [0, 0]);
        assert_eq!(bytes_to_read(name(1), &head), head.len() as u64 + 9 + 33);
        assert!(read_content(BufReader::new(io::repeat(0))).is_err(), "it ends without reading on");
    }

    #[test]
    #[expect(deprecated, reason = "most keys of age are classic ones")]
    fn only_a_recipient_reads_an_encrypted_object() {
        let keys = [(); 3].map(|()| x25519::Identity::generate());
        let public = keys.each_ref().map(|key| key.to_public().to_string());
        let object = ObjectEncoder::new(&public[..2])
            .expect("keys")
            .encode(name(1), &content(), ObjectLabel::default())
            .expect("encodes");
        assert!(check(name(1), &object).is_ok() && !object.windows(6).any(|bytes| bytes == b"secret"));
        let decoded = keys.map(|key| {
            ObjectDecoder { identities: vec![Box::new(key)] }
                .decode(name(1), &object)
                .map(|(_, content)| content)
        });
        assert_eq!(
            decoded,
            [Ok(content()), Ok(content()), Err(ObjectFault::WrongKey(public[..2].join(" and ")))]
        );
    }
}
