//! Converts a Protobuf message to JSON, with the field names of the `.proto` file.
//!
//! Unlike in Protobuf's own JSON, 64-bit integers and Kafka Connect's decimals are numbers, and
//! fields with their default value are present, so that `data.amount == 0` holds.

use std::collections::BTreeMap;

use apache_avro::BigDecimal;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use num_bigint::BigInt;
use prost_reflect::{DynamicMessage, Kind, MapKey, ReflectMessage as _, SerializeOptions, Value};
use serde::ser::{Serialize, SerializeMap as _, Serializer};

use crate::avro::number;

/// For the types of `google.protobuf`, which have JSON forms of their own.
const OPTIONS: SerializeOptions = SerializeOptions::new()
    .use_proto_field_name(true)
    .stringify_64_bit_integers(false)
    .skip_default_fields(false);

pub(crate) struct AsJson<'a>(pub(crate) &'a DynamicMessage);

/// A value with the type of its field.
struct Typed<'a>(&'a Value, &'a Kind);

impl Serialize for AsJson<'_> {
    fn serialize<S: Serializer>(&self, json: S) -> Result<S::Ok, S::Error> {
        let (message, descriptor) = (self.0, self.0.descriptor());
        if descriptor.package_name() == "google.protobuf" {
            return message.serialize_with_options(json, &OPTIONS);
        }
        if descriptor.full_name() == "confluent.type.Decimal"
            && let Some(decimal) = decimal(message)
        {
            return number(&decimal, json);
        }
        let mut object = json.serialize_map(None)?;
        for field in descriptor.fields() {
            if !field.supports_presence() || message.has_field(&field) {
                let (value, kind) = (message.get_field(&field), field.kind());
                // `protobuf` has put the field's own name there.
                object.serialize_entry(field.json_name(), &Typed(&value, &kind))?;
            }
        }
        for (extension, value) in message.extensions() {
            object.serialize_entry(extension.json_name(), &Typed(value, &extension.kind()))?;
        }
        object.end()
    }
}

impl Serialize for Typed<'_> {
    fn serialize<S: Serializer>(&self, json: S) -> Result<S::Ok, S::Error> {
        let Typed(value, kind) = *self;
        match value {
            Value::Bool(value) => value.serialize(json),
            Value::I32(value) => value.serialize(json),
            Value::I64(value) => value.serialize(json),
            Value::U32(value) => value.serialize(json),
            Value::U64(value) => value.serialize(json),
            Value::F32(value) if value.is_finite() => value.serialize(json),
            Value::F64(value) if value.is_finite() => value.serialize(json),
            Value::F32(value) => name_of_infinite(f64::from(*value)).serialize(json),
            Value::F64(value) => name_of_infinite(*value).serialize(json),
            Value::String(text) => text.serialize(json),
            Value::Bytes(bytes) => BASE64.encode(bytes).serialize(json),
            Value::EnumNumber(number) => match kind.as_enum() {
                Some(of) if of.full_name() == "google.protobuf.NullValue" => json.serialize_none(),
                of => match of.and_then(|of| of.get_value(*number)) {
                    Some(known) => known.name().serialize(json),
                    None => number.serialize(json),
                },
            },
            Value::Message(message) => AsJson(message).serialize(json),
            Value::List(items) => json.collect_seq(items.iter().map(|item| Typed(item, kind))),
            Value::Map(entries) => {
                let entry = kind.as_message().expect("a map's type is the message of its entries");
                let kind = entry.map_entry_value_field().kind();
                let entries = entries.iter().map(|(key, it)| (text_of(key), Typed(it, &kind)));
                BTreeMap::from_iter(entries).serialize(json)
            }
        }
    }
}

/// The digits are in two's complement, with the most significant byte first.
fn decimal(message: &DynamicMessage) -> Option<BigDecimal> {
    let digits = BigInt::from_signed_bytes_be(message.get_field_by_number(1)?.as_bytes()?);
    let scale = message.get_field_by_number(3)?.as_i32()?;
    Some(BigDecimal::new(digits, scale.into()))
}

fn name_of_infinite(float: f64) -> &'static str {
    match float {
        f64::INFINITY => "Infinity",
        f64::NEG_INFINITY => "-Infinity",
        _ => "NaN",
    }
}

fn text_of(key: &MapKey) -> String {
    match key {
        MapKey::Bool(key) => key.to_string(),
        MapKey::I32(key) => key.to_string(),
        MapKey::I64(key) => key.to_string(),
        MapKey::U32(key) => key.to_string(),
        MapKey::U64(key) => key.to_string(),
        MapKey::String(key) => key.clone(),
    }
}
