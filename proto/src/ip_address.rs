//! Converts an IP address to its message and back.

use std::net::{IpAddr, Ipv6Addr};

use crate::kvrpcpb::IpAddress;

impl From<IpAddr> for IpAddress {
    fn from(address: IpAddr) -> IpAddress {
        let bits = match address {
            IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
            IpAddr::V6(address) => address.to_bits(),
        };
        IpAddress { high: (bits >> 64) as u64, low: bits as u64 }
    }
}

impl From<IpAddress> for IpAddr {
    fn from(IpAddress { high, low }: IpAddress) -> IpAddr {
        Ipv6Addr::from_bits(u128::from(high) << 64 | u128::from(low)).to_canonical()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_both_versions_arrive_unchanged() {
        for text in ["10.1.2.3", "::1", "2001:db8::7:8"] {
            let address: IpAddr = text.parse().unwrap();
            assert_eq!(IpAddr::from(IpAddress::from(address)), address);
        }
    }
}
