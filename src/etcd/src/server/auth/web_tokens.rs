//! JSON web tokens (RFC 7519), which etcd issues with `--auth-token jwt`, or takes from elsewhere.
//!
//! The settings alone choose the algorithm, never the header of a token. The crates for these
//! tokens would bring a second library of cryptography.

use std::num::NonZero;
use std::path::Path;
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use lru::LruCache;
use parking_lot::Mutex;
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, RsaEncoding, RsaKeyPair,
    UnparsedPublicKey, VerificationAlgorithm,
};
use serde_json::{Value, json};
use settings::ConfigError;
use x509_parser::pem::{Pem, parse_x509_pem};
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};

use crate::api::link::Login;
use crate::api::link::login::Proof;
use crate::core::Error;

/// A signature takes longer to verify than a read to serve, so this many are remembered.
const VERIFIED_MAX: NonZero<usize> = NonZero::new(4096).unwrap();

#[derive(Clone, Copy)]
enum Family {
    Rsa(&'static dyn RsaEncoding),
    Ecdsa(&'static EcdsaSigningAlgorithm),
    Ed25519,
}

enum Algorithm {
    SharedSecret(hmac::Algorithm),
    KeyPair(Family, &'static dyn VerificationAlgorithm),
}

impl Algorithm {
    fn named(name: &str) -> Option<Algorithm> {
        use Algorithm::{KeyPair, SharedSecret};
        use Family::{Ecdsa, Ed25519, Rsa};
        use signature as s;
        Some(match name {
            "HS256" => SharedSecret(hmac::HMAC_SHA256),
            "HS384" => SharedSecret(hmac::HMAC_SHA384),
            "HS512" => SharedSecret(hmac::HMAC_SHA512),
            "RS256" => KeyPair(Rsa(&s::RSA_PKCS1_SHA256), &s::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => KeyPair(Rsa(&s::RSA_PKCS1_SHA384), &s::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => KeyPair(Rsa(&s::RSA_PKCS1_SHA512), &s::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => KeyPair(Rsa(&s::RSA_PSS_SHA256), &s::RSA_PSS_2048_8192_SHA256),
            "PS384" => KeyPair(Rsa(&s::RSA_PSS_SHA384), &s::RSA_PSS_2048_8192_SHA384),
            "PS512" => KeyPair(Rsa(&s::RSA_PSS_SHA512), &s::RSA_PSS_2048_8192_SHA512),
            "ES256" => {
                KeyPair(Ecdsa(&s::ECDSA_P256_SHA256_FIXED_SIGNING), &s::ECDSA_P256_SHA256_FIXED)
            }
            "ES384" => {
                KeyPair(Ecdsa(&s::ECDSA_P384_SHA384_FIXED_SIGNING), &s::ECDSA_P384_SHA384_FIXED)
            }
            "EdDSA" => KeyPair(Ed25519, &s::ED25519),
            _ => return None,
        })
    }
}

enum PrivateKey {
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl PrivateKey {
    fn parse(family: Family, text: &[u8]) -> Result<PrivateKey, String> {
        let der = parse_pem(text)?.contents;
        let parsed = match family {
            Family::Rsa(encoding) => RsaKeyPair::from_pkcs8(&der)
                .or_else(|_| RsaKeyPair::from_der(&der))
                .map(|key| PrivateKey::Rsa(key, encoding)),
            Family::Ecdsa(algorithm) => {
                EcdsaKeyPair::from_pkcs8(algorithm, &der, &SystemRandom::new())
                    .map(PrivateKey::Ecdsa)
            }
            Family::Ed25519 => {
                Ed25519KeyPair::from_pkcs8_maybe_unchecked(&der).map(PrivateKey::Ed25519)
            }
        };
        parsed.map_err(|why| format!("it is no key in PKCS #8 for this sign method ({why})"))
    }

    fn public_key(&self) -> &[u8] {
        match self {
            PrivateKey::Rsa(key, _) => key.public_key().as_ref(),
            PrivateKey::Ecdsa(key) => key.public_key().as_ref(),
            PrivateKey::Ed25519(key) => key.public_key().as_ref(),
        }
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        match self {
            PrivateKey::Rsa(key, encoding) => {
                let mut signature = vec![0; key.public().modulus_len()];
                key.sign(*encoding, &random, message, &mut signature).ok()?;
                Some(signature)
            }
            PrivateKey::Ecdsa(key) => Some(key.sign(&random, message).ok()?.as_ref().to_vec()),
            PrivateKey::Ed25519(key) => Some(key.sign(message).as_ref().to_vec()),
        }
    }
}

fn parse_pem(text: &[u8]) -> Result<Pem, String> {
    parse_x509_pem(text).map(|(_, pem)| pem).map_err(|_| "it is not in PEM format".to_owned())
}

fn parse_public_key(text: &[u8]) -> Result<Vec<u8>, String> {
    let pem = parse_pem(text)?;
    let key = match pem.label.as_str() {
        "RSA PUBLIC KEY" => return Ok(pem.contents),
        "CERTIFICATE" => pem.parse_x509().map(|parsed| parsed.tbs_certificate.subject_pki),
        _ => SubjectPublicKeyInfo::from_der(&pem.contents).map(|(_, key)| key),
    };
    let key = key.map_err(|_| "it has no public key or certificate")?;
    Ok(key.subject_public_key.data.to_vec())
}

/// Returns `None` if the setting is empty.
fn read_key<T>(
    field: &'static str,
    path: &Path,
    parse: impl FnOnce(&[u8]) -> Result<T, String>,
) -> Result<Option<T>, ConfigError> {
    if path.as_os_str().is_empty() {
        return Ok(None);
    }
    let key = std::fs::read(path).map_err(|error| error.to_string()).and_then(|text| parse(&text));
    key.map(Some)
        .map_err(|why| ConfigError { field, reason: format!("is {}: {why}", path.display()) })
}

enum Keys {
    SharedSecret(hmac::Key),
    Pair { public: UnparsedPublicKey<Vec<u8>>, private: Option<Box<PrivateKey>> },
}

impl Keys {
    fn read(algorithm: &Algorithm, public: &Path, private: &Path) -> Result<Keys, ConfigError> {
        const PRIVATE: &str = "jwt_private_key_file";
        let refusal = |reason: &str| ConfigError { field: PRIVATE, reason: reason.to_owned() };
        let (family, verification) = match *algorithm {
            Algorithm::KeyPair(family, verification) => (family, verification),
            Algorithm::SharedSecret(algorithm) => {
                let secret = read_key(PRIVATE, private, |secret| Ok(secret.to_vec()))?;
                let secret = secret.filter(|secret| !secret.is_empty());
                let secret = secret.ok_or_else(|| refusal("must name a file with the secret"))?;
                return Ok(Keys::SharedSecret(hmac::Key::new(algorithm, &secret)));
            }
        };
        let private = read_key(PRIVATE, private, |text| PrivateKey::parse(family, text))?;
        let public = read_key("jwt_public_key_file", public, parse_public_key)?;
        let derived = private.as_ref().map(|key| key.public_key().to_vec());
        let public =
            public.or(derived.clone()).ok_or_else(|| refusal("or a public key is needed"))?;
        if derived.is_some_and(|derived| derived != public) {
            return Err(refusal("does not belong to the public key"));
        }
        Ok(Keys::Pair {
            public: UnparsedPublicKey::new(verification, public),
            private: private.map(Box::new),
        })
    }
}

#[derive(Clone)]
struct Claims {
    login: Login,
    /// The Unix times in seconds between which the token counts.
    valid: std::ops::Range<f64>,
}

pub(crate) struct WebTokens {
    method: String,
    keys: Keys,
    time_to_live: Duration,
    verified: Mutex<LruCache<String, Claims>>,
}

impl WebTokens {
    pub(crate) fn load(
        method: &str,
        public_key: &Path,
        private_key: &Path,
        time_to_live: Duration,
    ) -> Result<WebTokens, ConfigError> {
        let algorithm = Algorithm::named(method).ok_or_else(|| ConfigError {
            field: "jwt_sign_method",
            reason: "must be EdDSA, ES256, ES384, or HS, RS or PS with 256, 384 or 512".to_owned(),
        })?;
        let keys = Keys::read(&algorithm, public_key, private_key)?;
        let verified = Mutex::new(LruCache::new(VERIFIED_MAX));
        Ok(WebTokens { method: method.to_owned(), keys, time_to_live, verified })
    }

    pub(crate) fn issue(&self, user: &str, revision: u64) -> Result<String, Error> {
        let header = json!({ "alg": self.method, "typ": "JWT" });
        let expiry = (unix_time() + self.time_to_live).as_secs();
        let claims = json!({ "username": user, "revision": revision, "exp": expiry });
        let signed = [header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
        let signature = match &self.keys {
            Keys::SharedSecret(key) => Some(hmac::sign(key, signed.as_bytes()).as_ref().to_vec()),
            Keys::Pair { private, .. } => {
                private.as_ref().and_then(|key| key.sign(signed.as_bytes()))
            }
        };
        let refusal =
            || Error::Refused("this gateway has no private key to sign tokens".to_owned());
        Ok(format!("{signed}.{}", BASE64.encode(signature.ok_or_else(refusal)?)))
    }

    pub(crate) fn identify(&self, token: &str) -> Login {
        let remembered = self.verified.lock().get(token).cloned();
        match remembered.or_else(|| self.verify(token)) {
            Some(claims) if claims.valid.contains(&unix_time().as_secs_f64()) => claims.login,
            _ => Login::with_invalid_token(),
        }
    }

    fn verify(&self, token: &str) -> Option<Claims> {
        let (signed, signature) = token.rsplit_once('.')?;
        let signature = BASE64.decode(signature).ok()?;
        match &self.keys {
            Keys::SharedSecret(key) => hmac::verify(key, signed.as_bytes(), &signature).ok()?,
            Keys::Pair { public, .. } => public.verify(signed.as_bytes(), &signature).ok()?,
        }
        let (_header, claims) = signed.split_once('.')?;
        let claims: Value = serde_json::from_slice(&BASE64.decode(claims).ok()?).ok()?;
        let time = |name, unset| claims.get(name).map_or(Some(unset), Value::as_f64);
        let proof = Proof::WebToken(claims["revision"].as_f64()? as u64);
        let claims = Claims {
            login: Login::of(claims["username"].as_str()?, proof),
            valid: time("nbf", 0.0)?..time("exp", f64::INFINITY)?,
        };
        self.verified.lock().put(token.to_owned(), claims.clone());
        Some(claims)
    }
}

#[expect(clippy::disallowed_methods, reason = "other programs issue these tokens by their clocks")]
fn unix_time() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_secret(secret: &str, seconds: u64) -> WebTokens {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, secret).unwrap();
        WebTokens::load("HS256", Path::new(""), file.path(), Duration::from_secs(seconds)).unwrap()
    }

    #[test]
    fn a_token_needs_the_right_signature_and_time() {
        let tokens = with_secret("one", 3_600);
        let token = tokens.issue("app", 7).unwrap();
        assert_eq!(tokens.identify(&token), Login::of("app", Proof::WebToken(7)));

        let unsigned = format!("{}.", token.rsplit_once('.').unwrap().0);
        let foreign = with_secret("other", 3_600).issue("app", 7).unwrap();
        let expired = with_secret("one", 0).issue("app", 7).unwrap();
        for token in [unsigned, foreign, expired] {
            assert_eq!(tokens.identify(&token), Login::with_invalid_token());
        }
    }
}
