//! Protobuf, the binary encoding of Kubernetes' own objects. The API server needs about half as much processor time for
//! protobuf as for JSON.
//!
//! A protobuf message has numbers instead of field names. The tables below map these numbers to the names in JSON, so
//! that the same structs can be decoded from both formats. In JSON, the API server omits default values, such as 0 and
//! the empty string. This decoder skips default values, so that both formats give the same result.

use super::{Object, ObjectKind};
use jiff::Timestamp;
use serde::de::value::{BorrowedStrDeserializer, CowStrDeserializer, Error};
use serde::de::{DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde::forward_to_deserialize_any;
use std::borrow::Cow;

/// The first bytes of a response in this encoding. They are followed by an envelope: a message with one field for the
/// type of the content, and one for the content itself.
const MAGIC: &[u8] = b"k8s\0";
/// The field number of the content in the envelope.
const CONTENT: u64 = 2;

/// The fields that are read from a message. Each has its number in the API group's `generated.proto`, its name in JSON,
/// and its type.
type Fields = &'static [(u64, &'static str, FieldType)];

#[derive(Clone, Copy)]
enum FieldType {
    Text,
    Number,
    /// Like `Number`, but 0 is kept, because it differs from a missing value.
    OptionalNumber,
    Bool,
    /// Like `Bool`, but `false` is kept, because it differs from a missing value. For example, an endpoint without the
    /// field `ready` counts as ready.
    OptionalBool,
    /// A time. It is a message in protobuf, and a text in JSON.
    Time,
    /// A value such as `targetPort`. It is a message in protobuf, and a number or a text in JSON.
    IntOrString,
    Message(Fields),
    List(&'static FieldType),
    /// A map from text to text.
    TextMap,
}
use FieldType::{Bool, IntOrString, List, Message, Number, OptionalBool, OptionalNumber, Text, TextMap, Time};

const STATUS: Fields =
    &[(3, "message", Text), (4, "reason", Text), (5, "details", Message(STATUS_DETAILS)), (6, "code", Number)];
const STATUS_DETAILS: Fields = &[(5, "retryAfterSeconds", Number)];

/// The fields that identify an object.
const HEAD: Fields = &[(1, "metadata", Message(&[(1, "name", Text), (3, "namespace", Text)]))];
const METADATA: (u64, &str, FieldType) = (
    1,
    "metadata",
    Message(&[
        (1, "name", Text),
        (3, "namespace", Text),
        (5, "uid", Text),
        (8, "creationTimestamp", Time),
        (9, "deletionTimestamp", Time),
        (11, "labels", TextMap),
        (12, "annotations", TextMap),
        (13, "ownerReferences", List(&Message(&[(1, "kind", Text), (3, "name", Text), (6, "controller", Bool)]))),
    ]),
);

const NAMESPACE: Fields = &[METADATA];

const NODE: Fields = &[
    METADATA,
    (2, "spec", Message(&[(1, "podCIDR", Text), (7, "podCIDRs", List(&Text))])),
    (
        3,
        "status",
        Message(&[
            (5, "addresses", List(&Message(&[(1, "type", Text), (2, "address", Text)]))),
            (7, "nodeInfo", Message(&[(7, "kubeletVersion", Text)])),
        ]),
    ),
];

const POD: Fields = &[METADATA, (2, "spec", Message(POD_SPEC)), (3, "status", Message(POD_STATUS))];
const POD_SPEC: Fields = &[
    (2, "containers", List(&Message(CONTAINER))),
    (4, "terminationGracePeriodSeconds", OptionalNumber),
    (8, "serviceAccountName", Text),
    (10, "nodeName", Text),
    (11, "hostNetwork", Bool),
    (14, "securityContext", Message(&[(2, "runAsUser", OptionalNumber), (6, "runAsGroup", OptionalNumber)])),
    (20, "initContainers", List(&Message(CONTAINER))),
];
const CONTAINER: Fields = &[
    (1, "name", Text),
    (2, "image", Text),
    (4, "args", List(&Text)),
    (6, "ports", List(&Message(&[(1, "name", Text), (3, "containerPort", Number), (4, "protocol", Text)]))),
    (7, "env", List(&Message(&[(1, "name", Text), (2, "value", Text)]))),
    (12, "lifecycle", Message(&[(2, "preStop", Message(&[]))])),
    (15, "securityContext", Message(&[(4, "runAsUser", OptionalNumber), (8, "runAsGroup", OptionalNumber)])),
    (24, "restartPolicy", Text),
];
const POD_STATUS: Fields = &[
    (1, "phase", Text),
    (2, "conditions", List(&Message(&[(1, "type", Text), (2, "status", Text)]))),
    (6, "podIP", Text),
    (8, "containerStatuses", List(&Message(CONTAINER_STATUS))),
    (10, "initContainerStatuses", List(&Message(CONTAINER_STATUS))),
    (12, "podIPs", List(&Message(&[(1, "ip", Text)]))),
];
const CONTAINER_STATUS: Fields = &[
    (1, "name", Text),
    (2, "state", Message(CONTAINER_STATE)),
    (3, "lastState", Message(CONTAINER_STATE)),
    (5, "restartCount", Number),
];
const CONTAINER_STATE: Fields =
    &[(3, "terminated", Message(&[(1, "exitCode", Number), (3, "reason", Text), (6, "finishedAt", Time)]))];

const SERVICE: Fields = &[
    METADATA,
    (
        2,
        "spec",
        Message(&[
            (1, "ports", List(&Message(SERVICE_PORT))),
            (2, "selector", TextMap),
            (3, "clusterIP", Text),
            (4, "type", Text),
            (5, "externalIPs", List(&Text)),
            (8, "loadBalancerIP", Text),
            (9, "loadBalancerSourceRanges", List(&Text)),
            (10, "externalName", Text),
            (11, "externalTrafficPolicy", Text),
            (13, "publishNotReadyAddresses", Bool),
            (18, "clusterIPs", List(&Text)),
            (22, "internalTrafficPolicy", Text),
            (23, "trafficDistribution", Text),
        ]),
    ),
    (3, "status", Message(&[(1, "loadBalancer", Message(&[(1, "ingress", List(&Message(LOAD_BALANCER_INGRESS)))]))])),
];
const LOAD_BALANCER_INGRESS: Fields = &[(1, "ip", Text), (2, "hostname", Text), (3, "ipMode", Text)];
const SERVICE_PORT: Fields = &[
    (1, "name", Text),
    (2, "protocol", Text),
    (3, "port", Number),
    (4, "targetPort", IntOrString),
    (5, "nodePort", Number),
    (6, "appProtocol", Text),
];

const ENDPOINT_SLICE: Fields = &[
    METADATA,
    (2, "endpoints", List(&Message(ENDPOINT))),
    (3, "ports", List(&Message(&[(1, "name", Text), (2, "protocol", Text), (3, "port", Number)]))),
    (4, "addressType", Text),
];
const ENDPOINT: Fields = &[
    (1, "addresses", List(&Text)),
    (
        2,
        "conditions",
        Message(&[(1, "ready", OptionalBool), (2, "serving", OptionalBool), (3, "terminating", OptionalBool)]),
    ),
    (4, "targetRef", Message(&[(1, "kind", Text), (2, "namespace", Text), (3, "name", Text)])),
];

impl ObjectKind {
    /// Returns whether objects of this kind are requested and decoded as protobuf.
    pub fn has_protobuf(self) -> bool {
        self.protobuf_fields().is_some()
    }

    fn protobuf_fields(self) -> Option<Fields> {
        match self {
            Self::Namespace => Some(NAMESPACE),
            Self::Node => Some(NODE),
            Self::Service => Some(SERVICE),
            Self::EndpointSlice => Some(ENDPOINT_SLICE),
            Self::Pod => Some(POD),
            _ => None,
        }
    }

    /// Decodes an object of this kind from one message.
    pub fn decode_protobuf(self, bytes: &[u8]) -> Result<Object, Error> {
        let fields = self.protobuf_fields().ok_or_else(|| Error::custom("this kind has no fields in protobuf"))?;
        let message = ProtobufMessage { bytes, fields };
        self.decode_from_cluster(message, message)
    }
}

/// A message whose fields are decoded one after another.
#[derive(Clone, Copy)]
pub struct ProtobufMessage<'de> {
    bytes: &'de [u8],
    fields: Fields,
}

impl<'de> ProtobufMessage<'de> {
    /// Returns the message in a response, or `None` if the response is not protobuf.
    pub fn in_response(response: &'de [u8], content: ResponseContent) -> Option<Result<Self, Error>> {
        let fields = match content {
            ResponseContent::Pods => &[(2, "items", List(&Message(POD)))],
            ResponseContent::Status => STATUS,
        };
        let bytes = find_bytes(response.strip_prefix(MAGIC)?, CONTENT);
        Some(bytes.map(|bytes| Self { bytes, fields }))
    }

    /// Wraps the bytes of an object, so that only its name and namespace (`HEAD`) are decoded.
    pub fn object_head(bytes: &'de [u8]) -> Self {
        Self { bytes, fields: HEAD }
    }
}

/// The content of a response, which decides how its fields are decoded.
#[derive(Clone, Copy, Debug)]
pub enum ResponseContent {
    /// A list of pods.
    Pods,
    /// An error.
    Status,
}

impl<'de> Deserializer<'de> for ProtobufMessage<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(MessageFields { rest: self.bytes, fields: self.fields, value: None })
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

/// Splits a list response, such as a PodList, into its objects while the response is still arriving.
#[derive(Default)]
pub struct ProtobufList {
    /// The number of bytes of the list that `take_object` has not consumed yet. `None` until the length of the list has
    /// arrived.
    missing: Option<u64>,
    version: String,
}

impl ProtobufList {
    /// Returns the resource version of the list, or `None` if the list is not complete.
    pub fn version(&self) -> Option<&str> {
        (self.missing == Some(0)).then_some(&self.version)
    }

    /// Removes the next object from the received bytes, and returns its message. Returns `None` if the object has not
    /// arrived completely, or if the list has ended.
    pub fn take_object<'b>(&mut self, received: &mut &'b [u8]) -> Option<&'b [u8]> {
        let mut rest = *received;
        if self.missing.is_none() {
            self.missing = Some(take_list_head(&mut rest).ok()?);
            *received = rest;
        }
        while self.missing > Some(0) {
            let (number, value) = take_field(&mut rest).ok()??;
            let length = (received.len() - rest.len()) as u64;
            self.missing = self.missing.map(|missing| missing.saturating_sub(length));
            *received = rest;
            match (number, value) {
                (1, EncodedValue::Bytes(metadata)) => self.version = find_text(metadata, 2).ok()?.into_owned(),
                (2, EncodedValue::Bytes(object)) => return Some(object),
                _ => {}
            }
        }
        None
    }
}

/// Removes `MAGIC` and the part of the envelope before the list, and returns the length of the list in bytes.
fn take_list_head(rest: &mut &[u8]) -> Result<u64, Error> {
    *rest = rest.strip_prefix(MAGIC).ok_or_else(truncated)?;
    while take_number(rest)? != CONTENT << 3 | 2 {
        let length = take_number(rest)?;
        take_bytes(rest, length)?;
    }
    take_number(rest)
}

/// A value as it is encoded.
#[derive(Clone, Copy)]
enum EncodedValue<'de> {
    Number(u64),
    Bytes(&'de [u8]),
}

/// Removes the next field from `rest`, and returns its number and value. `None` means that the message is complete.
fn take_field<'de>(rest: &mut &'de [u8]) -> Result<Option<(u64, EncodedValue<'de>)>, Error> {
    if rest.is_empty() {
        return Ok(None);
    }
    let key = take_number(rest)?;
    let value = match key & 7 {
        0 => EncodedValue::Number(take_number(rest)?),
        1 => EncodedValue::Bytes(take_bytes(rest, 8)?),
        2 => {
            let length = take_number(rest)?;
            EncodedValue::Bytes(take_bytes(rest, length)?)
        }
        5 => EncodedValue::Bytes(take_bytes(rest, 4)?),
        other => return Err(Error::custom(format_args!("invalid type {other} of a field"))),
    };
    Ok(Some((key >> 3, value)))
}

fn take_number(rest: &mut &[u8]) -> Result<u64, Error> {
    /// The maximum length of a 64-bit varint. Each byte carries seven bits of the number.
    const MAX_BYTES: usize = 10;
    let mut number = 0;
    for at in 0..MAX_BYTES {
        let (byte, after) = rest.split_first().ok_or_else(truncated)?;
        *rest = after;
        number |= u64::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            return Ok(number);
        }
    }
    Err(Error::custom("a number with more than 64 bits"))
}

fn take_bytes<'de>(rest: &mut &'de [u8], length: u64) -> Result<&'de [u8], Error> {
    let length = usize::try_from(length).map_err(|_| truncated())?;
    let (bytes, after) = rest.split_at_checked(length).ok_or_else(truncated)?;
    *rest = after;
    Ok(bytes)
}

fn truncated() -> Error {
    Error::custom("the message is truncated")
}

/// Returns the last value of the field with this number.
fn find_field(mut message: &[u8], number: u64) -> Result<Option<EncodedValue<'_>>, Error> {
    let mut found = None;
    while let Some((next, value)) = take_field(&mut message)? {
        if next == number {
            found = Some(value);
        }
    }
    Ok(found)
}

fn find_number(message: &[u8], number: u64) -> Result<i64, Error> {
    match find_field(message, number)? {
        // Protobuf encodes a negative number as its 64-bit two's complement.
        Some(EncodedValue::Number(value)) => Ok(value.cast_signed()),
        Some(EncodedValue::Bytes(_)) => Err(wrong_type()),
        None => Ok(0),
    }
}

fn find_bytes(message: &[u8], number: u64) -> Result<&[u8], Error> {
    match find_field(message, number)? {
        Some(EncodedValue::Bytes(bytes)) => Ok(bytes),
        Some(EncodedValue::Number(_)) => Err(wrong_type()),
        None => Ok(&[]),
    }
}

fn find_text(message: &[u8], number: u64) -> Result<Cow<'_, str>, Error> {
    find_bytes(message, number).map(to_text)
}

/// Replaces bytes that are not valid UTF-8 by U+FFFD. The API server does the same when it sends JSON, but not when it
/// sends protobuf.
fn to_text(bytes: &[u8]) -> Cow<'_, str> {
    // For valid text, `from_utf8` is faster than `from_utf8_lossy`.
    str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed)
}

fn wrong_type() -> Error {
    Error::custom("a value of the wrong type")
}

/// The remaining fields of a message. A field is skipped if it has its default value, or if it is missing from the
/// table `fields`.
struct MessageFields<'de> {
    rest: &'de [u8],
    fields: Fields,
    value: Option<FieldValue<'de>>,
}

impl<'de> MapAccess<'de> for MessageFields<'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        loop {
            let start = self.rest;
            let Some((number, mut encoded)) = take_field(&mut self.rest)? else { return Ok(None) };
            let Some(&(_, name, value_type)) = self.fields.iter().find(|(known, ..)| *known == number) else {
                continue;
            };
            if let List(_) | TextMap = value_type {
                self.skip_fields(number)?;
                encoded = EncodedValue::Bytes(&start[..start.len() - self.rest.len()]);
            }
            if !value_type.is_default(encoded) {
                self.value = Some(FieldValue { value_type, encoded });
                return seed.deserialize(BorrowedStrDeserializer::new(name)).map(Some);
            }
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(self.value.take().ok_or_else(|| Error::custom("a value without its key"))?)
    }
}

impl MessageFields<'_> {
    /// Advances past the next fields as long as they have this number. Protobuf encodes a list or map as one field for
    /// each element, and all these fields have the same number.
    fn skip_fields(&mut self, number: u64) -> Result<(), Error> {
        let mut after = self.rest;
        while let Some((next, _)) = take_field(&mut after)?
            && next == number
        {
            self.rest = after;
        }
        Ok(())
    }
}

/// The value of one field of a message.
struct FieldValue<'de> {
    value_type: FieldType,
    /// For a list or a map, the encoded fields of all its elements.
    encoded: EncodedValue<'de>,
}

impl FieldType {
    /// Returns whether the API server would omit this value in JSON.
    fn is_default(self, encoded: EncodedValue<'_>) -> bool {
        match (self, encoded) {
            (Number | Bool, EncodedValue::Number(number)) => number == 0,
            (Text | Time, EncodedValue::Bytes(bytes)) => bytes.is_empty(),
            _ => false,
        }
    }
}

impl<'de> Deserializer<'de> for FieldValue<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let bytes = match (self.value_type, self.encoded) {
            (Number | OptionalNumber, EncodedValue::Number(number)) => return visitor.visit_i64(number.cast_signed()),
            (Bool | OptionalBool, EncodedValue::Number(number)) => return visitor.visit_bool(number != 0),
            (Number | OptionalNumber | Bool | OptionalBool, _) | (_, EncodedValue::Number(_)) => {
                return Err(wrong_type());
            }
            (_, EncodedValue::Bytes(bytes)) => bytes,
        };
        match self.value_type {
            Time => {
                let time = Timestamp::from_second(find_number(bytes, 1)?).map_err(Error::custom)?;
                visitor.visit_string(time.to_string())
            }
            IntOrString if find_number(bytes, 1)? == 0 => visitor.visit_i64(find_number(bytes, 2)?),
            IntOrString => CowStrDeserializer::new(find_text(bytes, 3)?).deserialize_any(visitor),
            Message(fields) => ProtobufMessage { bytes, fields }.deserialize_any(visitor),
            List(element) => visitor.visit_seq(ListElements { rest: bytes, element: *element }),
            TextMap => visitor.visit_map(MapEntries { rest: bytes, value: Cow::default() }),
            Text | Number | OptionalNumber | Bool | OptionalBool => {
                CowStrDeserializer::new(to_text(bytes)).deserialize_any(visitor)
            }
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct
        seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

struct ListElements<'de> {
    rest: &'de [u8],
    element: FieldType,
}

impl<'de> SeqAccess<'de> for ListElements<'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some((_, encoded)) = take_field(&mut self.rest)? else { return Ok(None) };
        seed.deserialize(FieldValue { value_type: self.element, encoded }).map(Some)
    }
}

/// The entries of a map. Each one is a message with a key and a value.
struct MapEntries<'de> {
    rest: &'de [u8],
    value: Cow<'de, str>,
}

impl<'de> MapAccess<'de> for MapEntries<'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        match take_field(&mut self.rest)? {
            Some((_, EncodedValue::Bytes(entry))) => {
                self.value = find_text(entry, 2)?;
                seed.deserialize(CowStrDeserializer::new(find_text(entry, 1)?)).map(Some)
            }
            Some((_, EncodedValue::Number(_))) => Err(wrong_type()),
            None => Ok(None),
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(CowStrDeserializer::new(std::mem::take(&mut self.value)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::Pod;

    fn bytes(number: u8, content: impl AsRef<[u8]>) -> Vec<u8> {
        let content = content.as_ref();
        [&[number << 3 | 2, content.len() as u8], content].concat()
    }

    fn number(field: u8, value: u8) -> Vec<u8> {
        vec![field << 3, value]
    }

    /// Returns the fields `metadata`, `spec` and `status` of a pod. `spec` also contains unknown fields of different
    /// types, as a newer API server may send them.
    fn pod() -> [Vec<u8>; 3] {
        let label = bytes(11, [bytes(1, "app"), bytes(2, "web")].concat());
        let created = bytes(8, [vec![1 << 3], vec![0x80, 0x9c, 0xb8, 0xd8, 0x06]].concat());
        let metadata = bytes(1, [bytes(1, "web-0"), bytes(2, ""), bytes(3, "shop"), created, label].concat());
        let unknown = [number(15, 1), vec![12 << 3 | 5, 1, 2, 3, 4], vec![13 << 3 | 1, 1, 2, 3, 4, 5, 6, 7, 8]];
        let spec = bytes(2, [bytes(10, "n1"), number(11, 0), unknown.concat()].concat());
        let status = bytes(3, [bytes(12, bytes(1, "10.0.0.1")), bytes(12, bytes(1, "fd00::1"))].concat());
        [metadata, spec, status]
    }

    #[test]
    fn decodes_the_same_pod_as_from_json() {
        let json = r#"{
            "metadata": {
                "name": "web-0", "namespace": "shop", "creationTimestamp": "2026-12-01T00:00:00Z",
                "labels": { "app": "web" }
            },
            "spec": { "nodeName": "n1" },
            "status": { "podIPs": [{ "ip": "10.0.0.1" }, { "ip": "fd00::1" }] }
        }"#;
        let expected: Pod = serde_json::from_str(json).expect("a pod");
        assert_eq!(ObjectKind::Pod.decode_protobuf(&pod().concat()).expect("a pod"), Object::Pod(expected));
    }

    #[test]
    fn decodes_the_fields_that_decide_on_panic_mode() {
        let metadata = bytes(1, [bytes(1, "web"), bytes(3, "shop")].concat());
        let slice = [metadata.clone(), bytes(2, bytes(2, [number(1, 0), number(3, 0)].concat()))].concat();
        let Ok(Object::EndpointSlice(slice)) = ObjectKind::EndpointSlice.decode_protobuf(&slice) else {
            panic!("not a slice");
        };
        assert_eq!(slice.endpoints[0].conditions.terminating, Some(false));
        // Field 23 is encoded by hand, because the helper `bytes` supports only field numbers up to 15.
        let service = [metadata, bytes(2, [&[0xba, 1, 11][..], b"PreferClose"].concat())].concat();
        let Ok(Object::Service(service)) = ObjectKind::Service.decode_protobuf(&service) else {
            panic!("not a Service");
        };
        assert_eq!(service.spec.traffic_distribution, "PreferClose");
    }

    #[test]
    fn splits_a_list_wherever_the_received_bytes_end() {
        let pods = [pod().concat(), Vec::new(), pod().concat()];
        let items = pods.iter().flat_map(|pod| [vec![2 << 3 | 2, pod.len() as u8], pod.clone()].concat());
        let list: Vec<u8> = bytes(1, bytes(2, "4711")).into_iter().chain(items).collect();
        let length = [list.len() as u8 & 0x7f | 0x80, (list.len() >> 7) as u8];
        let response = [MAGIC, &bytes(1, "type"), &[2 << 3 | 2], &length, &list, &bytes(3, "")].concat();
        for end in 0..response.len() {
            let (mut split, mut found, mut position) = (ProtobufList::default(), Vec::new(), 0);
            for received in [&response[..end], &response[..]] {
                let mut rest = &received[position..];
                found.extend(std::iter::from_fn(|| split.take_object(&mut rest)).map(<[u8]>::to_vec));
                position = received.len() - rest.len();
            }
            assert_eq!((&found[..], split.version()), (&pods[..], Some("4711")), "split after {end} bytes");
        }
    }

    #[test]
    fn a_truncated_message_is_an_error() {
        let [metadata, spec, status] = pod().map(|field| field.len());
        // A message that ends between two fields is valid.
        let complete = [0, metadata, metadata + spec, metadata + spec + status];
        let pod = pod().concat();
        for end in 0..=pod.len() {
            let decoded = ObjectKind::Pod.decode_protobuf(&pod[..end]);
            assert_eq!(decoded.is_ok(), complete.contains(&end), "{end} bytes: {decoded:?}");
        }
    }
}
