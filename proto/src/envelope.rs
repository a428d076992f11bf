//! Encodes and decodes the messages that carry every operation of the OM and the SCM.
//!
//! The methods of [`Message`] are generic, so each crate that calls them compiles the codecs of all operations again.
//! These functions are compiled once.

use bytes::Bytes;
use prost::{DecodeError, Message};

use crate::om::v1::{OmRequest, OmResponse};
use crate::scm::v1::{ScmRequest, ScmResponse};

macro_rules! envelopes {
    ($($message:ident),*) => {$(
        impl $message {
            /// Encodes the message.
            #[inline(never)]
            pub fn to_bytes(&self) -> Bytes {
                self.encode_to_vec().into()
            }

            /// Decodes a message.
            ///
            /// # Errors
            /// Fails if `bytes` is not a valid encoding.
            #[inline(never)]
            pub fn from_bytes(bytes: Bytes) -> Result<Self, DecodeError> {
                Self::decode(bytes)
            }
        }
    )*};
}

envelopes!(OmRequest, OmResponse, ScmRequest, ScmResponse);
