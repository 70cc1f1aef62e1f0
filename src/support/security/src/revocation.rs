//! Lists of revoked certificates.
//!
//! As in etcd, a list is the operator's word: its signature and its dates are not checked, and a
//! serial number in it counts for all authorities.

use std::collections::BTreeSet;

use tokio_rustls::rustls::pki_types::CertificateRevocationListDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use x509_parser::asn1_rs::FromDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::num_bigint::BigUint;
use x509_parser::revocation_list::CertificateRevocationList;

#[derive(Debug, Default)]
pub(crate) struct Revocations {
    serials: BTreeSet<BigUint>,
}

impl Revocations {
    /// Takes any number of lists in PEM, or one in DER.
    pub(crate) fn parse(file: &[u8]) -> Result<Revocations, String> {
        let sections = CertificateRevocationListDer::pem_slice_iter(file);
        let sections: Result<Vec<_>, _> = sections.collect();
        let mut lists = sections.map_err(|error| format!("invalid PEM: {error}"))?;
        if lists.is_empty() {
            lists.push(file.into());
        }
        let mut serials = BTreeSet::new();
        for der in &lists {
            let Ok(([], list)) = CertificateRevocationList::from_der(der) else {
                return Err("it is no revocation list in PEM or DER format".to_owned());
            };
            serials.extend(list.iter_revoked_certificates().map(|entry| entry.serial().clone()));
        }
        Ok(Revocations { serials })
    }

    /// A certificate that cannot be read counts as revoked, unless none is.
    pub(crate) fn has(&self, der: &[u8]) -> bool {
        if self.serials.is_empty() {
            return false;
        }
        match X509Certificate::from_der(der) {
            Ok((_, certificate)) => self.serials.contains(&certificate.serial),
            Err(_) => true,
        }
    }
}
