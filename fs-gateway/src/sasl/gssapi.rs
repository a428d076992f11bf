//! The server side of SASL's GSSAPI mechanism (RFC 4752), after the client's Kerberos ticket was accepted.
//!
//! ```text
//!   the server's Kerberos reply ──▶ an empty response        (only if the client asked for mutual authentication)
//!   the signed offer of levels  ──▶ the client's signed choice
//! ```

use std::io;
use std::sync::Arc;

use ozone_common::Error;
use ozone_gssapi::{Accepted, Context};
use parking_lot::Mutex;

use super::{Negotiated, SecurityLayer, Unwrap, Wrap, check_level, invalid_data, refusal};
use crate::protection::Protection;

/// The token size in bytes that clients are asked not to exceed. This is Java's default.
const PREFERRED_TOKEN_SIZE: u32 = 64 << 10;

/// The negotiation of a protection level with an authenticated client.
pub(crate) struct Negotiation {
    /// The user to whom the client's principal maps.
    pub user: String,
    pub principal: String,
    context: Arc<Mutex<Context>>,
    levels: Vec<Protection>,
    has_offered: bool,
}

/// The server's next step.
pub(crate) enum Step {
    Challenge(Vec<u8>),
    Done(Negotiated),
}

impl Negotiation {
    /// Also returns the first challenge.
    pub fn start(accepted: Accepted, levels: &[Protection]) -> Result<(Self, Vec<u8>), Error> {
        let Accepted { user, client, reply, context } = accepted;
        let principal = client.to_string();
        let context = Arc::new(Mutex::new(context));
        let mut negotiation = Self { user, principal, context, levels: levels.to_vec(), has_offered: false };
        let challenge = if reply.is_empty() { negotiation.offer()? } else { reply };
        Ok((negotiation, challenge))
    }

    /// Processes the response to the last challenge.
    pub fn step(&mut self, response: &[u8]) -> Result<Step, Error> {
        if !self.has_offered {
            if !response.is_empty() {
                return Err(refusal("the response to the server's Kerberos token must be empty"));
            }
            return self.offer().map(Step::Challenge);
        }
        let choice = self.context.lock().unwrap(response).map_err(refusal)?;
        let level = parse_choice(&choice.data, &self.levels, [self.principal.as_str(), self.user.as_str()])?;
        let half = || Box::new(Half { context: self.context.clone(), encrypt: level == Protection::Privacy });
        let layer = (level != Protection::Authentication).then(|| SecurityLayer { sender: half(), receiver: half() });
        Ok(Step::Done(Negotiated { level, layer }))
    }

    fn offer(&mut self) -> Result<Vec<u8>, Error> {
        self.has_offered = true;
        let has_layer = self.levels.iter().any(|level| *level != Protection::Authentication);
        let mut offer = if has_layer { PREFERRED_TOKEN_SIZE.to_be_bytes() } else { [0; 4] };
        offer[0] = self.levels.iter().fold(0, |mask, level| mask | bit_of(*level));
        self.context.lock().wrap(&offer, false).map_err(refusal)
    }
}

const fn bit_of(level: Protection) -> u8 {
    match level {
        Protection::Authentication => 1,
        Protection::Integrity => 2,
        Protection::Privacy => 4,
    }
}

/// Parses a mask of levels, the client's token size, and an optional identity, which must be one of `own_names`. Like
/// Hadoop's server, the gateway takes the strongest level of the mask and ignores the size.
fn parse_choice(choice: &[u8], levels: &[Protection], own_names: [&str; 2]) -> Result<Protection, Error> {
    let [mask, _, _, _, identity @ ..] = choice else { return Err(refusal("malformed choice of a protection level")) };
    if !identity.is_empty() && !own_names.iter().any(|name| name.as_bytes() == identity) {
        return Err(refusal("the authorization identity is not the client's own"));
    }
    let level = Protection::ALL.into_iter().rfind(|level| mask & bit_of(*level) != 0);
    let level = level.ok_or_else(|| refusal("the client chose no protection level"))?;
    check_level(level, levels).map(|()| level)
}

/// One half of a security layer. Both halves share the context.
struct Half {
    context: Arc<Mutex<Context>>,
    encrypt: bool,
}

impl Wrap for Half {
    fn wrap_message(&mut self, message: &[u8]) -> io::Result<Vec<u8>> {
        self.context.lock().wrap(message, self.encrypt).map_err(io::Error::other)
    }
}

impl Unwrap for Half {
    fn unwrap_token(&mut self, token: Vec<u8>) -> io::Result<Vec<u8>> {
        let message = self.context.lock().unwrap(&token).map_err(invalid_data)?;
        if self.encrypt && !message.encrypted {
            return Err(invalid_data("SASL: the client chose privacy, but sent a message without encryption"));
        }
        Ok(message.data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_an_offered_level_and_the_own_identity() {
        let levels = [Protection::Integrity, Protection::Privacy];
        let cases: [(&[u8], Option<Protection>); 9] = [
            (b"\x02\x01\0\0", Some(Protection::Integrity)),
            (b"\x04\x01\0\0alice", Some(Protection::Privacy)),
            (b"\x06\x01\0\0alice@A", Some(Protection::Privacy)),
            (b"\x01\0\0\0", None),
            (b"\0\x01\0\0", None),
            (b"\x08\x01\0\0", None),
            (b"\x04\x01\0\0root", None),
            (b"\x04\x01\0", None),
            (b"", None),
        ];
        for (choice, expected) in cases {
            assert_eq!(parse_choice(choice, &levels, ["alice@A", "alice"]).ok(), expected, "{choice:?}");
        }
    }
}
