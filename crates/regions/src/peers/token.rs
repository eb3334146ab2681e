//! The token with which a cluster joins a region: that region's name, and a temporary login.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::Error;

const PREFIX: &str = "qr1-";

/// A region token. `Display` shows the secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The region that made the token.
    pub region: String,
    /// The database that regions exchange.
    pub database: String,
    pub(crate) role: String,
    pub(crate) password: String,
}

impl std::fmt::Display for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let json = serde_json::to_vec(self).map_err(|_| std::fmt::Error)?;
        write!(f, "{PREFIX}{}", URL_SAFE_NO_PAD.encode(json))
    }
}

impl std::str::FromStr for Token {
    type Err = Error;

    /// Ignores white space, which terminals and mail programs insert into long lines.
    fn from_str(text: &str) -> Result<Self, Error> {
        let text: String = text.split_whitespace().collect();
        let read = || {
            let body = text.trim_start_matches('\u{feff}').strip_prefix(PREFIX)?;
            serde_json::from_slice(&URL_SAFE_NO_PAD.decode(body).ok()?).ok()
        };
        let why = "cannot read the join token: give the whole line from `quorate region token`";
        read().ok_or_else(|| Error::Refused(why.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_token_is_read() {
        let token = Token {
            region: "us".into(),
            database: "shop".into(),
            role: "r".into(),
            password: "p".into(),
        };
        let text = token.to_string();
        let wrapped = format!("\u{feff}{}\r\n {}\r\n", &text[..20], &text[20..]);
        assert!(wrapped.parse::<Token>().is_ok_and(|read| read == token));
        assert!((0..text.len()).all(|end| text[..end].parse::<Token>().is_err()));
    }
}
