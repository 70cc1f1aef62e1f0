//! A token: the private key of a cluster's authority, as one line of text.
//!
//! It is `flotilla1_` and a P-256 key in PKCS #8 and base64url. That form includes the public key,
//! which ring compares with the private one, so a mistyped token is no valid key.
//!
//! While a token is being changed, a process has several. It trusts them all, and the first issues.
//!
//! A process reads its tokens from a file or from the environment. No flag takes a token itself,
//! because other users of a machine can see the arguments of a process.

use std::borrow::Cow;
use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};

use crate::authority::{Authority, create_key};

/// The environment variable with the token. It is no setting, because settings are also flags, and
/// pages show them.
pub const TOKEN_VARIABLE: &str = "FLOTILLA_TOKEN";
const PREFIX: &str = "flotilla1_";

/// The text of [`TOKEN_VARIABLE`]; empty if it is unset.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct TokenText(pub(crate) Vec<u8>);

impl TokenText {
    pub fn from_environment() -> TokenText {
        TokenText(std::env::var_os(TOKEN_VARIABLE).unwrap_or_default().into_encoded_bytes())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Debug for TokenText {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(if self.is_empty() { "none" } else { "hidden" })
    }
}

/// Returns a new token.
pub fn create_token() -> Result<String, rcgen::Error> {
    let key = create_key()?;
    Ok(format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(key.serialized_der())))
}

/// The authorities of the tokens in a text, which may be a file of variables with comments. No
/// error repeats a part of the text.
pub(crate) fn authorities(text: &[u8]) -> Result<Vec<Authority>, String> {
    let text = str::from_utf8(text).ok().filter(|text| !text.contains('\0'));
    let lines = text.ok_or("it is not text in UTF-8")?.lines();
    let words = lines
        .map(|line| line.split_once('#').map_or(line, |(before, _)| before))
        .flat_map(|line| line.split(|c: char| c.is_whitespace() || ",=\"'".contains(c)))
        .filter(|word| !["", "export", TOKEN_VARIABLE].contains(word));
    let all: Vec<Authority> = words.map(authority).collect::<Result<_, _>>()?;
    if all.is_empty() {
        return Err("it has no token: `flotilla token create` prints one".to_owned());
    }
    Ok(all)
}

fn authority(token: &str) -> Result<Authority, String> {
    let Some(encoded) = token.strip_prefix(PREFIX) else {
        return Err(format!(
            "it has text that is no token: a token is one line that begins with {PREFIX}, and \
             `flotilla token create` prints one"
        ));
    };
    let der = BASE64_URL_SAFE_NO_PAD.decode(encoded).ok();
    let key = der.and_then(|der| {
        KeyPair::from_pkcs8_der_and_sign_algo(&der.into(), &PKCS_ECDSA_P256_SHA256).ok()
    });
    let key = key.ok_or("the token is mistyped or incomplete: copy it again, as one line")?;
    Authority::of_token(key).map_err(|error| error.to_string())
}

/// Removes the tokens from a message, which may repeat a token that was typed in the wrong place.
pub fn hide_tokens(text: &str) -> Cow<'_, str> {
    let mut parts = text.split(PREFIX);
    let mut shown = Cow::Borrowed(parts.next().unwrap_or_default());
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "-_".contains(c));
        // Short words with this prefix are keys or names. A token's first 48 characters are fixed.
        let is_token = part.len() - rest.len() > 48;
        shown.to_mut().extend([PREFIX, if is_token { "…" } else { "" }]);
        shown.to_mut().push_str(if is_token { rest } else { part });
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Result<Vec<String>, String> {
        Ok(authorities(text.as_bytes())?.iter().map(|one| one.name().to_owned()).collect())
    }

    #[test]
    fn every_changed_or_missing_character_is_recognised() {
        let token = create_token().unwrap();
        for at in PREFIX.len()..token.len() {
            let other = if &token[at..=at] == "A" { "B" } else { "A" };
            for replacement in [other, ""] {
                let mut mistyped = token.clone();
                mistyped.replace_range(at..=at, replacement);
                let error = names(&mistyped).unwrap_err();
                assert!(error.contains("mistyped"), "at {at}: {error}");
            }
        }
    }

    #[test]
    fn tokens_are_read_as_people_save_them() {
        let [first, second] = [(); 2].map(|()| create_token().unwrap());
        let both = [names(&first).unwrap(), names(&second).unwrap()].concat();
        assert_ne!(both[0], both[1]);
        for text in [
            format!("{first}\n{second}"),
            format!("# new\r\n {first} \r\n\r\n{second} # old\r\n"),
            format!("export FLOTILLA_TOKEN=\"{first},{second}\"\n"),
        ] {
            assert_eq!(names(&text), Ok(both.clone()));
        }
        for (text, expected) in [
            ("# none\n".to_owned(), "has no token"),
            (format!("{first}\nsecret"), "text that is no token"),
            (format!("{}\n{}", &first[..80], &first[80..]), "incomplete"),
            ("f\0l\0".to_owned(), "UTF-8"),
        ] {
            let error = names(&text).unwrap_err();
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn a_message_keeps_all_but_its_tokens() {
        let token = create_token().unwrap();
        let message = format!("'{token}': no file; flotilla1_key, {token}");
        assert_eq!(hide_tokens(&message), "'flotilla1_…': no file; flotilla1_key, flotilla1_…");
    }
}
