//! Safe wrappers around the C interface of MIT's GSSAPI library (RFC 2744). All unsafe code of the crate is here.
//!
//! The calls share these conventions. The library reads an input only during the call. It stores either null or a new
//! object in an output, and the wrapper that owns the output releases it exactly once. The library is thread-safe as
//! long as each object is used by one thread at a time.

#![expect(unsafe_code, reason = "calls a C library")]

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::marker::PhantomData;
use std::ptr::{null, null_mut};
use std::sync::OnceLock;

use crate::error::Error;

const LIBRARY_FILE: &str = "libgssapi_krb5.so.2";

/// Encoded object identifiers: 1.2.840.113554.1.2.2, 1.3.6.1.5.5.2, and the two name types.
const KERBEROS: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";
const SPNEGO: &[u8] = b"\x2b\x06\x01\x05\x05\x02";
const PRINCIPAL_NAME: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01";
const HOST_BASED_NAME: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04";

/// Major status codes.
const COMPLETE: u32 = 0;
const CONTINUE_NEEDED: u32 = 1;
const UNSPECIFIED_FAILURE: u32 = 13 << 16;
/// The kinds of code that `gss_display_status` describes.
const MAJOR_CODE: c_int = 1;
const MINOR_CODE: c_int = 2;
/// The flags for mutual authentication, detection of replayed and reordered messages, confidentiality and integrity.
const REQUESTED_FLAGS: u32 = 2 | 4 | 8 | 16 | 32;

/// The format of the tokens that establish a context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// Kerberos tokens (RFC 4121), as in SASL.
    Kerberos,
    /// Kerberos tokens inside SPNEGO (RFC 4178), as in HTTP's `Negotiate` scheme.
    Spnego,
}

/// The side for which a credential is acquired.
#[derive(Clone, Copy)]
pub(crate) enum Usage {
    Initiate = 1,
    Accept = 2,
}

/// An opaque name, credential or context.
type Handle = *mut c_void;

/// A `gss_buffer_desc` that the library reads.
#[repr(C)]
struct Input<'a> {
    length: usize,
    value: *const u8,
    bytes: PhantomData<&'a [u8]>,
}

impl<'a> Input<'a> {
    const fn new(bytes: &'a [u8]) -> Self {
        Self { length: bytes.len(), value: bytes.as_ptr(), bytes: PhantomData }
    }
}

/// A `gss_buffer_desc` that the library fills or modifies.
#[repr(C)]
struct RawOutput {
    length: usize,
    value: *mut u8,
}

/// A `gss_OID_desc`. The library may keep a pointer to one, so all of them are static.
#[repr(C)]
struct Oid {
    length: u32,
    elements: *const u8,
}

// SAFETY: `elements` points to immutable static bytes.
unsafe impl Sync for Oid {}

impl Oid {
    const fn new(bytes: &'static [u8]) -> Self {
        Self { length: bytes.len() as u32, elements: bytes.as_ptr() }
    }
}

/// Kerberos comes first, so that the library reports its error rather than SPNEGO's less specific one.
static MECHANISMS: [Oid; 2] = [Oid::new(KERBEROS), Oid::new(SPNEGO)];
static PRINCIPAL_NAME_TYPE: Oid = Oid::new(PRINCIPAL_NAME);
static HOST_BASED_NAME_TYPE: Oid = Oid::new(HOST_BASED_NAME);

impl Mechanism {
    /// Returns the mechanisms for which a credential is needed. The last one is this mechanism.
    fn oids(self) -> &'static [Oid] {
        match self {
            Self::Kerberos => &MECHANISMS[..1],
            Self::Spnego => &MECHANISMS,
        }
    }
}

/// A `gss_OID_set_desc`.
#[repr(C)]
struct OidSet {
    count: usize,
    elements: *const Oid,
}

/// A `gss_key_value_set_desc`, whose elements are pairs of strings.
#[repr(C)]
struct Store {
    count: u32,
    elements: *const [*const c_char; 2],
}

/// Declares the library's functions. Each returns the major status, and takes the minor status as its first parameter.
macro_rules! functions {
    ($($name:ident($($parameter:ty),*);)*) => {
        struct Library {
            // SAFETY: The parameters are those of gssapi.h and gssapi_ext.h. Callers check each call's arguments.
            $($name: unsafe extern "C" fn(*mut u32, $($parameter),*) -> u32,)*
            /// Keeps the functions loaded.
            _loaded: libloading::Library,
        }

        impl Library {
            fn open(file: &str) -> Result<Self, libloading::Error> {
                // SAFETY: The library's initializers have no preconditions. Each field has the type of its symbol, and
                // lives no longer than `_loaded`.
                unsafe {
                    let loaded = libloading::Library::new(file)?;
                    $(let $name = *loaded.get(stringify!($name))?;)*
                    Ok(Self { $($name,)* _loaded: loaded })
                }
            }
        }
    };
}

functions! {
    gss_import_name(*const Input<'_>, *const Oid, *mut Handle);
    gss_display_name(Handle, *mut RawOutput, *mut Handle);
    gss_acquire_cred_from(Handle, u32, *const OidSet, c_int, *const Store, *mut Handle, *mut Handle, *mut u32);
    gss_init_sec_context(
        Handle, *mut Handle, Handle, *const Oid, u32, u32, Handle, *const Input<'_>, *mut Handle, *mut RawOutput,
        *mut u32, *mut u32
    );
    gss_accept_sec_context(
        *mut Handle, Handle, *const Input<'_>, Handle, *mut Handle, *mut Handle, *mut RawOutput, *mut u32, *mut u32,
        *mut Handle
    );
    gss_inquire_context(Handle, *mut Handle, *mut Handle, *mut u32, *mut Handle, *mut u32, *mut c_int, *mut c_int);
    gss_wrap(Handle, c_int, u32, *const Input<'_>, *mut c_int, *mut RawOutput);
    gss_unwrap(Handle, *mut RawOutput, *mut RawOutput, *mut c_int, *mut u32);
    gss_display_status(u32, c_int, *const Oid, *mut u32, *mut RawOutput);
    gss_release_buffer(*mut RawOutput);
    gss_release_name(*mut Handle);
    gss_release_cred(*mut Handle);
    gss_delete_sec_context(*mut Handle, *mut RawOutput);
}

impl Library {
    fn load(file: &str) -> Result<Self, Error> {
        Self::open(file).map_err(|error| {
            let cause = std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
            Error::new(format!(
                "cannot load MIT's Kerberos library (package libgssapi-krb5-2 in Debian, krb5-libs in RHEL): {cause}"
            ))
        })
    }

    fn get() -> Result<&'static Self, Error> {
        static LIBRARY: OnceLock<Result<Library, Error>> = OnceLock::new();
        LIBRARY.get_or_init(|| Self::load(LIBRARY_FILE)).as_ref().map_err(Error::clone)
    }

    /// Converts the status of the thread's last call. The library keeps the details of a failure per thread.
    fn check(&'static self, major: u32, minor: u32) -> Result<(), Error> {
        if major == COMPLETE {
            return Ok(());
        }
        // The library renumbers minor codes, so a code other than 0 can also mean that there are no details.
        let details = (minor != 0).then(|| self.describe(minor, MINOR_CODE)).filter(|text| text != "Success");
        Err(Error::new(match details {
            None => self.describe(major, MAJOR_CODE),
            Some(details) if major == UNSPECIFIED_FAILURE => details,
            Some(details) => format!("{} ({details})", self.describe(major, MAJOR_CODE)),
        }))
    }

    fn describe(&'static self, code: u32, kind: c_int) -> String {
        let mut text = Output::new(self);
        // SAFETY: The mechanism is optional, and the other pointers are valid.
        let major = unsafe { (self.gss_display_status)(&mut 0, code, kind, null(), &mut 0, &mut text.raw) };
        if major != COMPLETE {
            return format!("status {code:#x}");
        }
        // The text can quote names that an unauthenticated client chose.
        String::from_utf8_lossy(text.bytes()).replace(char::is_control, " ").trim_end().to_owned()
    }
}

/// Bytes that the library allocated.
struct Output {
    library: &'static Library,
    raw: RawOutput,
}

impl Output {
    const fn new(library: &'static Library) -> Self {
        Self { library, raw: RawOutput { length: 0, value: null_mut() } }
    }

    fn bytes(&self) -> &[u8] {
        if self.raw.value.is_null() {
            return &[];
        }
        // SAFETY: The library stored `length` bytes at `value`, which stay allocated until `self` is dropped.
        unsafe { std::slice::from_raw_parts(self.raw.value, self.raw.length) }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        // SAFETY: The buffer is empty, or the library allocated it.
        unsafe { (self.library.gss_release_buffer)(&mut 0, &mut self.raw) };
    }
}

/// A name in the library's internal form.
pub(crate) struct Name {
    library: &'static Library,
    handle: Handle,
}

// SAFETY: A name is not tied to a thread, and is not `Sync`.
unsafe impl Send for Name {}

impl Name {
    /// Imports `NAME[/INSTANCE][@REALM]`.
    pub fn principal(text: &str) -> Result<Self, Error> {
        Self::import(text, &PRINCIPAL_NAME_TYPE)
    }

    /// Imports `SERVICE@HOST`.
    pub fn host_based(text: &str) -> Result<Self, Error> {
        Self::import(text, &HOST_BASED_NAME_TYPE)
    }

    fn import(text: &str, name_type: &'static Oid) -> Result<Self, Error> {
        let library = Library::get()?;
        let mut name = Self { library, handle: null_mut() };
        let mut minor = 0;
        let text = Input::new(text.as_bytes());
        // SAFETY: All pointers are valid.
        let major = unsafe { (library.gss_import_name)(&mut minor, &text, name_type, &mut name.handle) };
        library.check(major, minor).map(|()| name)
    }

    fn display(&self) -> Result<String, Error> {
        let mut text = Output::new(self.library);
        let mut minor = 0;
        // SAFETY: The library refuses a null name, and the name type is optional.
        let major = unsafe { (self.library.gss_display_name)(&mut minor, self.handle, &mut text.raw, null_mut()) };
        self.library.check(major, minor)?;
        String::from_utf8(text.bytes().to_vec()).map_err(|_| Error::new("the principal's name is not valid UTF-8"))
    }
}

impl Drop for Name {
    fn drop(&mut self) {
        // SAFETY: The handle is null, or this value owns it.
        unsafe { (self.library.gss_release_name)(&mut 0, &mut self.handle) };
    }
}

/// A reference to keys or tickets.
pub(crate) struct Credential {
    library: &'static Library,
    mechanism: Mechanism,
    handle: Handle,
}

// SAFETY: A credential is not tied to a thread, and is not `Sync`.
unsafe impl Send for Credential {}

impl Credential {
    /// Acquires the credential of `name`, or of any name. `store` overrides the default keytab or ticket cache.
    pub fn acquire(
        usage: Usage,
        mechanism: Mechanism,
        name: Option<&Name>,
        store: &[(&CStr, CString)],
    ) -> Result<Self, Error> {
        let library = Library::get()?;
        let mut credential = Self { library, mechanism, handle: null_mut() };
        let mut minor = 0;
        let mechanisms = OidSet { count: mechanism.oids().len(), elements: mechanism.oids().as_ptr() };
        let pairs: Vec<_> = store.iter().map(|(key, value)| [key.as_ptr(), value.as_ptr()]).collect();
        let store = Store { count: pairs.len() as u32, elements: pairs.as_ptr() };
        // SAFETY: The name, the store and the last two outputs are optional. `pairs` and its strings outlive the call.
        let major = unsafe {
            (library.gss_acquire_cred_from)(
                &mut minor,
                name.map_or(null_mut(), |name| name.handle),
                u32::MAX,
                &mechanisms,
                usage as c_int,
                if pairs.is_empty() { null() } else { &raw const store },
                &mut credential.handle,
                null_mut(),
                null_mut(),
            )
        };
        library.check(major, minor).map(|()| credential)
    }
}

impl Drop for Credential {
    fn drop(&mut self) {
        // SAFETY: The handle is null, or this value owns it.
        unsafe { (self.library.gss_release_cred)(&mut 0, &mut self.handle) };
    }
}

/// A security context, which protects the messages between a client and a server that have authenticated.
pub struct Context {
    library: &'static Library,
    handle: Handle,
}

// SAFETY: A context is not tied to a thread, and is not `Sync`.
unsafe impl Send for Context {}

/// The result of one step in establishing a context.
pub(crate) struct Step {
    /// The token for the peer, which may be empty.
    pub token: Vec<u8>,
    pub is_complete: bool,
}

/// A message whose integrity and position in the sequence were verified.
pub struct Unwrapped {
    /// The message.
    pub data: Vec<u8>,
    /// Whether the peer encrypted the message.
    pub encrypted: bool,
}

impl Context {
    pub(crate) fn new() -> Result<Self, Error> {
        Ok(Self { library: Library::get()?, handle: null_mut() })
    }

    /// Performs a client's step. `reply` is the server's token, or empty in the first step.
    pub(crate) fn initiate(&mut self, credential: &Credential, server: &Name, reply: &[u8]) -> Result<Step, Error> {
        let mut token = Output::new(self.library);
        let mut minor = 0;
        let mechanism = credential.mechanism.oids().last().map_or(null(), std::ptr::from_ref);
        let input = Input::new(reply);
        // SAFETY: The handles are live. The channel bindings, the input and the outputs that are null are optional.
        let major = unsafe {
            (self.library.gss_init_sec_context)(
                &mut minor,
                credential.handle,
                &mut self.handle,
                server.handle,
                mechanism,
                REQUESTED_FLAGS,
                0,
                null_mut(),
                if reply.is_empty() { null() } else { &raw const input },
                null_mut(),
                &mut token.raw,
                null_mut(),
                null_mut(),
            )
        };
        self.finish_step(major, minor, &token)
    }

    /// Performs a server's step. Credentials that the client forwards are discarded.
    pub(crate) fn accept(&mut self, credential: &Credential, token: &[u8]) -> Result<Step, Error> {
        let mut reply = Output::new(self.library);
        let mut minor = 0;
        // SAFETY: The handles are live. The channel bindings and the outputs that are null are optional.
        let major = unsafe {
            (self.library.gss_accept_sec_context)(
                &mut minor,
                &mut self.handle,
                credential.handle,
                &Input::new(token),
                null_mut(),
                null_mut(),
                null_mut(),
                &mut reply.raw,
                null_mut(),
                null_mut(),
                null_mut(),
            )
        };
        self.finish_step(major, minor, &reply)
    }

    fn finish_step(&self, major: u32, minor: u32, token: &Output) -> Result<Step, Error> {
        if major != CONTINUE_NEEDED {
            self.library.check(major, minor)?;
        }
        Ok(Step { token: token.bytes().to_vec(), is_complete: major == COMPLETE })
    }

    /// Returns the names of the client and the server.
    pub(crate) fn names(&self) -> Result<(String, String), Error> {
        let empty = || Name { library: self.library, handle: null_mut() };
        let mut client = empty();
        let mut server = empty();
        let mut minor = 0;
        // SAFETY: The library refuses a null context, and the outputs that are null are optional.
        let major = unsafe {
            (self.library.gss_inquire_context)(
                &mut minor,
                self.handle,
                &mut client.handle,
                &mut server.handle,
                null_mut(),
                null_mut(),
                null_mut(),
                null_mut(),
                null_mut(),
            )
        };
        self.library.check(major, minor)?;
        Ok((client.display()?, server.display()?))
    }

    /// Signs the next message to the peer, and encrypts it if `encrypt` is set.
    ///
    /// # Errors
    /// Fails if the library cannot provide that protection.
    pub fn wrap(&mut self, data: &[u8], encrypt: bool) -> Result<Vec<u8>, Error> {
        let mut token = Output::new(self.library);
        let mut encrypted = 0;
        let mut minor = 0;
        let wrap = self.library.gss_wrap;
        let data = Input::new(data);
        // SAFETY: The context is live, and all pointers are valid.
        let major = unsafe { wrap(&mut minor, self.handle, encrypt.into(), 0, &data, &mut encrypted, &mut token.raw) };
        self.library.check(major, minor)?;
        if encrypt && encrypted == 0 {
            return Err(Error::new("the security context does not support encryption"));
        }
        Ok(token.bytes().to_vec())
    }

    /// Verifies the peer's next message, and decrypts it if necessary.
    ///
    /// # Errors
    /// Fails if the message was altered, replayed or reordered.
    pub fn unwrap(&mut self, token: &[u8]) -> Result<Unwrapped, Error> {
        let mut data = Output::new(self.library);
        let mut encrypted = 0;
        let mut minor = 0;
        // MIT's library rearranges the token in place, although RFC 2744 declares it read-only.
        let mut copy = token.to_vec();
        let unwrap = self.library.gss_unwrap;
        let mut token = RawOutput { length: copy.len(), value: copy.as_mut_ptr() };
        // SAFETY: The context is live, `copy` is writable and outlives the call, and the last output is optional.
        let major = unsafe { unwrap(&mut minor, self.handle, &mut token, &mut data.raw, &mut encrypted, null_mut()) };
        self.library.check(major, minor)?;
        Ok(Unwrapped { data: data.bytes().to_vec(), encrypted: encrypted != 0 })
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        // SAFETY: The library refuses a null handle, this value owns any other, and the output token is optional.
        unsafe { (self.library.gss_delete_sec_context)(&mut 0, &mut self.handle, null_mut()) };
    }
}

/// Returns `TYPE:LOCATION`, the form in which the library names a keytab or a cache.
pub(crate) fn store_name(store_type: &str, location: &[u8]) -> Result<CString, Error> {
    CString::new([store_type.as_bytes(), b":", location].concat()).map_err(|_| Error::new("the name contains NUL"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_library_is_reported_with_its_package() {
        let error = Library::load("libgssapi_absent.so").err().unwrap().to_string();
        assert!(error.contains("libgssapi-krb5-2") && error.contains("libgssapi_absent.so"), "{error}");
    }
}
