//! Dynamic update provider (RFC 2136) with TSIG authentication (RFC 8945), for Knot, BIND, PowerDNS and others.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use async_trait::async_trait;
use domain::base::iana::{Class, Opcode, Rcode, Rtype};
use domain::base::message_builder::PushError;
use domain::base::{Message, MessageBuilder, Name, Serial, ToName, Ttl, UnknownRecordData};
use domain::rdata::tsig::Time48;
use domain::rdata::{A, Aaaa, Soa, Txt};
use domain::tsig::{ClientTransaction, Key};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::changeset::{ChangeSet, RecordChange, Records};
use super::error::{DnsError, REQUEST_TIMEOUT};
use super::records::{RecordKey, RecordSet, RecordType};
use super::server::DnsServer;

type DnsName = Name<Vec<u8>>;
type Builder = domain::base::message_builder::AnswerBuilder<Vec<u8>>;

/// One zone on a server that accepts dynamic updates.
pub(crate) struct Rfc2136Server {
    pub address: SocketAddr,
    zone: DnsName,
    key: Key,
}

impl From<PushError> for DnsError {
    fn from(_: PushError) -> Self {
        // Not expected: a few records never fill a 64 KiB TCP message.
        Self::Malformed
    }
}

impl Rfc2136Server {
    pub(crate) fn new(address: SocketAddr, zone: &str, key: Key) -> Result<Self, DnsError> {
        Ok(Self { address, zone: name(zone)?, key })
    }

    async fn read_set(&self, record: &RecordKey) -> Result<Option<RecordSet>, DnsError> {
        let owner = name(&record.name)?;
        let response = self.query(&owner, rtype(record.kind)).await?;
        let section = || response.answer().map_err(|_| DnsError::Malformed);
        let mut found: Vec<(u32, String)> = Vec::new();
        macro_rules! collect {
            ($data:ty, $text:expr) => {
                for record in section()?.limit_to_in::<$data>() {
                    let record = record.map_err(|_| DnsError::Malformed)?;
                    found.push((record.ttl().as_secs(), $text(record.data())));
                }
            };
        }
        match record.kind {
            RecordType::A => collect!(A, |data: &A| data.addr().to_string()),
            RecordType::Aaaa => collect!(Aaaa, |data: &Aaaa| data.addr().to_string()),
            RecordType::Txt => {
                collect!(Txt<_>, |data: &Txt<_>| String::from_utf8_lossy(&data.text::<Vec<u8>>()).into_owned())
            }
        }
        let ttl = found.iter().map(|(ttl, _)| *ttl).min();
        Ok(ttl.map(|ttl| RecordSet::new(ttl, found.into_iter().map(|(_, value)| value))))
    }

    async fn soa(&self) -> Result<(Soa<DnsName>, Ttl), DnsError> {
        let response = self.query(&self.zone, Rtype::SOA).await?;
        let section = response.answer().map_err(|_| DnsError::Malformed)?;
        let record = section.limit_to_in::<Soa<_>>().next().and_then(Result::ok).ok_or(DnsError::Malformed)?;
        let (soa, ttl) = (record.data(), record.ttl());
        let [mname, rname] = [soa.mname(), soa.rname()].map(ToName::to_name);
        let soa = Soa::new(mname, rname, soa.serial(), soa.refresh(), soa.retry(), soa.expire(), soa.minimum());
        Ok((soa, ttl))
    }

    async fn query(&self, name: &DnsName, kind: Rtype) -> Result<Message<Vec<u8>>, DnsError> {
        let mut message = MessageBuilder::new_vec();
        message.header_mut().set_id(rand::random());
        let mut message = message.question();
        message.push((name, kind))?;
        let response = self.exchange(message.finish()).await?;
        // An error response must not be mistaken for an empty record set.
        match response.header().rcode() {
            Rcode::NOERROR | Rcode::NXDOMAIN => Ok(response),
            rcode => Err(DnsError::Query(rcode)),
        }
    }

    async fn exchange(&self, request: Vec<u8>) -> Result<Message<Vec<u8>>, DnsError> {
        let exchange = async {
            let mut stream = TcpStream::connect(self.address).await?;
            let length = u16::try_from(request.len()).map_err(|_| DnsError::Malformed)?;
            stream.write_all(&[&length.to_be_bytes()[..], &request].concat()).await?;
            let mut response = vec![0; stream.read_u16().await?.into()];
            stream.read_exact(&mut response).await?;
            Message::from_octets(response).map_err(|_| DnsError::Malformed)
        };
        let response = timeout(REQUEST_TIMEOUT, exchange).await.map_err(|_| DnsError::Timeout)??;
        if response.header().id().to_be_bytes() == request[..2] { Ok(response) } else { Err(DnsError::Malformed) }
    }
}

#[async_trait]
impl DnsServer for Rfc2136Server {
    fn name(&self) -> String {
        self.address.to_string()
    }

    fn supports_weights(&self) -> bool {
        false
    }

    fn supports_cas(&self) -> bool {
        true
    }

    async fn read(&self, names: &[String]) -> Result<Records, DnsError> {
        let mut records = Records::new();
        for name in names {
            for kind in RecordType::ALL {
                let record = RecordKey { name: name.clone(), kind };
                if let Some(set) = self.read_set(&record).await? {
                    records.insert(record, set);
                }
            }
        }
        Ok(records)
    }

    async fn serial(&self) -> Result<u32, DnsError> {
        Ok(self.soa().await?.0.serial().into())
    }

    async fn update(&self, change_set: &ChangeSet, serial: u32) -> Result<(), DnsError> {
        let (soa, soa_ttl) = self.soa().await?;
        let soa = Soa::new(
            soa.mname().clone(),
            soa.rname().clone(),
            Serial::from(serial),
            soa.refresh(),
            soa.retry(),
            soa.expire(),
            soa.minimum(),
        );
        let mut message = MessageBuilder::new_vec();
        message.header_mut().set_id(rand::random());
        message.header_mut().set_opcode(Opcode::UPDATE);
        let mut message = message.question();
        message.push((&self.zone, Rtype::SOA))?;

        // Prerequisites make the update a compare-and-swap (RFC 2136, section 2.4).
        let mut message = message.answer();
        let changed = change_set.changes.iter().map(|RecordChange { record, from, .. }| (record, from.as_ref()));
        for (record, set) in changed.chain(change_set.unchanged.iter().map(|(record, set)| (record, Some(set)))) {
            match set {
                Some(set) => push_set(&mut message, record, set, 0)?,
                None => message.push((name(&record.name)?, Class::NONE, 0, empty_rdata(record.kind)?))?,
            }
        }
        let mut message = message.authority();
        // Setting the serial explicitly keeps it comparable across independent servers.
        message.push((&self.zone, Class::IN, soa_ttl, soa))?;
        for RecordChange { record, to, .. } in &change_set.changes {
            message.push((name(&record.name)?, Class::ANY, 0, empty_rdata(record.kind)?))?;
            for (owner, ttl, data) in to.iter().flat_map(|set| values(record, set)).collect::<Result<Vec<_>, _>>()? {
                message.push((owner, Class::IN, ttl, data))?;
            }
        }
        let mut message = message.additional();
        let transaction = ClientTransaction::request(&self.key, &mut message, Time48::now())?;
        let mut response = self.exchange(message.finish()).await?;
        // A server that does not know the key cannot sign its response.
        match response.header().rcode() {
            Rcode::NOTAUTH | Rcode::REFUSED => return Err(DnsError::Rejected(response.header().rcode())),
            _ => transaction.answer(&mut response, Time48::now()).map_err(DnsError::Signature)?,
        }
        match response.header().rcode() {
            Rcode::NOERROR => Ok(()),
            Rcode::NXRRSET | Rcode::YXRRSET | Rcode::NXDOMAIN | Rcode::YXDOMAIN => Err(DnsError::Conflict),
            rcode => Err(DnsError::Rejected(rcode)),
        }
    }
}

fn name(text: &str) -> Result<DnsName, DnsError> {
    Name::from_str(text).map_err(|_| DnsError::Value(text.to_owned()))
}

fn rtype(kind: RecordType) -> Rtype {
    match kind {
        RecordType::A => Rtype::A,
        RecordType::Aaaa => Rtype::AAAA,
        RecordType::Txt => Rtype::TXT,
    }
}

/// Empty RDATA, which denotes a whole RRset in prerequisites and deletions.
fn empty_rdata(kind: RecordType) -> Result<UnknownRecordData<Vec<u8>>, DnsError> {
    UnknownRecordData::from_octets(rtype(kind), Vec::new()).map_err(|_| DnsError::Malformed)
}

fn push_set(message: &mut Builder, record: &RecordKey, set: &RecordSet, ttl: u32) -> Result<(), DnsError> {
    for value in values(record, set) {
        let (owner, _, data) = value?;
        message.push((owner, Class::IN, ttl, data))?;
    }
    Ok(())
}

/// Encodes each record of a set as name, TTL and RDATA.
fn values<'a>(
    record: &'a RecordKey,
    set: &'a RecordSet,
) -> impl Iterator<Item = Result<(DnsName, u32, UnknownRecordData<Vec<u8>>), DnsError>> + 'a {
    set.values.iter().map(|value| {
        let malformed = || DnsError::Value(value.clone());
        let data = match record.kind {
            RecordType::A => value.parse::<Ipv4Addr>().map_err(|_| malformed())?.octets().to_vec(),
            RecordType::Aaaa => value.parse::<Ipv6Addr>().map_err(|_| malformed())?.octets().to_vec(),
            // Length-prefixed strings of up to 255 bytes.
            RecordType::Txt => {
                value.as_bytes().chunks(255).flat_map(|part| [&[part.len() as u8], part].concat()).collect()
            }
        };
        let data = UnknownRecordData::from_octets(rtype(record.kind), data).map_err(|_| malformed())?;
        Ok((name(&record.name)?, set.ttl, data))
    })
}
