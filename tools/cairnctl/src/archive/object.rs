// SPDX-License-Identifier: Apache-2.0
//! The bytes of an object: a plain header, the content, and a checksum.
//!
//! Owns      compression with zstd, encryption with age, and the faults that an object can have.
//! Holds     1. the checksum and the name can be checked without a key;
//!           2. the header has no key and no value.
//! Never     authenticates an object. A user with write access to the target can forge one.

use super::name::ObjectName;
use crate::{
    failure::{Failure, Outcome},
    text::shortened,
};
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient, pq, x25519};
use bytes::Bytes;
use cairn_insight::{ChangeBatch, RevisionFingerprint};
use prost::Message;
use sha2::{Digest as _, Sha256};
use std::{
    io::{self, Read as _, Write as _},
    sync::Arc,
};

const MAGIC: &[u8; 8] = b"CAIRNBAK";
const FORMAT: u32 = 1;
const CHECKSUM_BYTES: usize = 32;
/// The length of a classic public key. A post-quantum one is cut to it.
const RECIPIENT_CHARS_MAX: usize = 62;
/// The fastest level. A base competes with the members for the processor if they share a machine.
const ZSTD_LEVEL: i32 = 1;
/// A writer ends an object with the revision that takes its content past this size.
pub const CONTENT_BYTES: usize = 8 << 20;
/// A reader reserves at most this much on the word of a header.
const RESERVED_BYTES_MAX: u64 = 8 * CONTENT_BYTES as u64;

#[derive(Clone, PartialEq, Message)]
pub struct ObjectHeader {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(string, tag = "2")]
    name: String,
    /// The public keys for which the content is encrypted.
    #[prost(string, repeated, tag = "3")]
    recipients: Vec<String>,
    /// The size of the content before compression.
    #[prost(uint64, tag = "4")]
    content_bytes: u64,
    /// The size of what lies between the header and the checksum.
    #[prost(uint64, tag = "5")]
    payload_bytes: u64,
    /// Of the last revision of a segment.
    #[prost(message, optional, tag = "6")]
    pub last: Option<RevisionFingerprint>,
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
    #[error("has format {0}, and this build reads format {FORMAT}: use a newer one")]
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
    pub fn new(recipients: &[String]) -> Outcome<ObjectEncoder> {
        #[expect(deprecated, reason = "most keys of age are classic ones")]
        let parse = |text: &String| {
            let recipient: Arc<dyn Recipient + Send + Sync> = match text.parse::<x25519::Recipient>() {
                Ok(recipient) => Arc::new(recipient),
                Err(_) => Arc::new(text.parse::<pq::Recipient>().ok()?),
            };
            Some((shortened(text, RECIPIENT_CHARS_MAX), recipient))
        };
        let advice = "--recipient takes public keys that begin with age1, as `age-keygen -y` prints them";
        let recipients = recipients.iter().map(parse).collect::<Option<_>>();
        let encoder = ObjectEncoder { recipients: recipients.ok_or_else(|| Failure::arguments(advice))? };
        // age refuses to mix post-quantum keys with others.
        encoder.encrypt(Vec::new()).map_err(|error| Failure::arguments(format!("--recipient: {error}")))?;
        Ok(encoder)
    }

    pub fn encode(
        &self,
        name: ObjectName,
        content: &ObjectContent,
        last: Option<RevisionFingerprint>,
    ) -> io::Result<Bytes> {
        let plain = content.encode_to_vec();
        let payload = self.encrypt(zstd::bulk::compress(&plain, ZSTD_LEVEL)?)?;
        let header = ObjectHeader {
            format: FORMAT,
            name: name.to_string(),
            recipients: self.recipients.iter().map(|(name, _)| name.clone()).collect(),
            content_bytes: plain.len() as u64,
            payload_bytes: payload.len() as u64,
            last,
        };
        let mut object = [&MAGIC[..], &header.encode_length_delimited_to_vec(), &payload].concat();
        object.extend(Sha256::digest(&object));
        Ok(object.into())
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
    let payload = rest.split_last_chunk::<CHECKSUM_BYTES>();
    let (payload, checksum) =
        payload.filter(|(payload, _)| payload.len() as u64 >= header.payload_bytes).ok_or(truncated)?;
    if Sha256::digest(&object[..object.len() - CHECKSUM_BYTES])[..] != checksum[..] {
        Err(ObjectFault::Altered)
    } else if header.format != FORMAT {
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
    /// # Errors
    /// If the file has no secret keys of age.
    pub fn new(identity_file: Option<String>) -> Outcome<ObjectDecoder> {
        let Some(path) = identity_file else { return Ok(ObjectDecoder::default()) };
        let read = || IdentityFile::from_file(path.clone())?.into_identities().map_err(io::Error::other);
        let identities =
            read().map_err(|error| Failure::from(error).at(format_args!("--identity-file {path}")))?;
        Ok(ObjectDecoder { identities })
    }

    /// # Errors
    /// Any fault but [`ObjectFault::Missing`].
    pub fn decode(&self, name: ObjectName, object: &[u8]) -> Result<ObjectContent, ObjectFault> {
        let (header, payload) = check(name, object)?;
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
        let mut plain = Vec::with_capacity(header.content_bytes.min(RESERVED_BYTES_MAX) as usize);
        let decoder = zstd::Decoder::with_buffer(decrypted.as_deref().unwrap_or(payload));
        let read = decoder.and_then(|decoder| decoder.take(header.content_bytes).read_to_end(&mut plain));
        read.map_err(|error| unreadable(&error))?;
        ObjectContent::decode(Bytes::from(plain)).map_err(|error| unreadable(&error))
    }

    fn decrypt(&self, payload: &[u8]) -> Result<Vec<u8>, DecryptError> {
        let identities = self.identities.iter().map(|identity| &**identity as &dyn Identity);
        let mut plain = Vec::with_capacity(payload.len());
        Decryptor::new_buffered(payload)?.decrypt(identities)?.read_to_end(&mut plain)?;
        Ok(plain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_insight::{ChangeRecord, message};

    fn name(line: u32) -> ObjectName {
        format!("00000000000000ab.{line}/changes/0000000000000000012-40-17-000000ff-9-0")
            .parse()
            .expect("a name")
    }

    fn content() -> ObjectContent {
        let changes = vec![message!(ChangeRecord { pair: "a secret value".into() })];
        ObjectContent { batches: vec![message!(ChangeBatch { changes })], compacted_parts: 0 }
    }

    #[test]
    fn every_cut_and_every_changed_byte_is_found() {
        let encoder = ObjectEncoder::new(&[]).expect("no keys");
        let (object, decoder) =
            (encoder.encode(name(1), &content(), None).expect("encodes"), ObjectDecoder::default());
        assert_eq!(decoder.decode(name(1), &object), Ok(content()));
        assert_eq!(decoder.decode(name(2), &object), Err(ObjectFault::Foreign(name(1).to_string())));
        for at in 0..object.len() {
            assert_eq!(decoder.decode(name(1), &object[..at]), Err(ObjectFault::Truncated(at)));
            let mut altered = object.to_vec();
            altered[at] ^= 0x40;
            assert!(decoder.decode(name(1), &altered).is_err(), "byte {at}");
        }
    }

    #[test]
    #[expect(deprecated, reason = "most keys of age are classic ones")]
    fn only_a_recipient_reads_an_encrypted_object() {
        let keys = [(); 3].map(|()| x25519::Identity::generate());
        let public = keys.each_ref().map(|key| key.to_public().to_string());
        let object = ObjectEncoder::new(&public[..2])
            .expect("keys")
            .encode(name(1), &content(), None)
            .expect("encodes");
        assert!(check(name(1), &object).is_ok() && !object.windows(6).any(|bytes| bytes == b"secret"));
        let decoded =
            keys.map(|key| ObjectDecoder { identities: vec![Box::new(key)] }.decode(name(1), &object));
        assert_eq!(
            decoded,
            [Ok(content()), Ok(content()), Err(ObjectFault::WrongKey(public[..2].join(" and ")))]
        );
    }
}
