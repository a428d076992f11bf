//! S3's XML documents. The writer emits text directly, and the parser builds a small tree that borrows from the request
//! body.

mod read;
mod write;

pub(crate) use read::{Element, parse};
pub(crate) use write::{DECLARATION, Writer, document, document_in_namespace, plain_document};
