//! Converts Avro to the JSON that a program would have written for the same data.
//!
//! That is not Avro's own JSON encoding, which wraps each value of a union in its type's name. A
//! decimal becomes a number, bytes become base64, and timestamps and dates become RFC 3339.

use std::collections::BTreeMap;
use std::fmt::Debug;

use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::{Name, NamesRef, ResolvedSchema};
use apache_avro::types::Value;
use apache_avro::validator;
use apache_avro::{AvroResult, BigDecimal, Schema};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use chrono::{DateTime, NaiveDate};
use num_bigint::BigInt;
use serde::ser::{Error as _, Serialize, Serializer};
use serde_json::Value as Json;
use serde_json::value::RawValue;

use crate::schema::{Source, json_of};
use node_runtime::limits;

/// Bits of a decimal: about 300 digits. Printing one takes more than linear time.
const DECIMAL_BITS_MAX: u64 = 1_024;

/// Levels of records, unions, arrays and maps. Without optimisation each takes 35 KiB of stack.
const DEPTH_MAX: usize = 32;

pub(crate) struct AvroSchema {
    root: Schema,
    /// Each comes after those that it references.
    references: Vec<Schema>,
}

/// Accepts every name. Registries take letters beyond ASCII, and Debezium's names may have dashes.
struct AnyName;

/// A value with its schema, which has the scale of a decimal.
#[derive(Clone, Copy)]
struct Typed<'a> {
    value: &'a Value,
    schema: &'a Schema,
    names: &'a NamesRef<'a>,
}

impl AvroSchema {
    pub(crate) fn compile(source: &Source) -> Result<AvroSchema, String> {
        // These settings are global, and only the first call sets them.
        apache_avro::util::max_allocation_bytes(limits::DECODED_VALUE_BYTES_MAX);
        apache_avro::util::max_decode_recursion_depth(DEPTH_MAX);
        drop(validator::set_schema_name_validator(Box::new(AnyName)));
        drop(validator::set_schema_namespace_validator(Box::new(AnyName)));
        drop(validator::set_enum_symbol_name_validator(Box::new(AnyName)));
        drop(validator::set_record_field_name_validator(Box::new(AnyName)));
        let texts = source.references.iter().map(|(name, text)| match for_decoding(text)? {
            // The parser would panic.
            schema if schema["type"].is_object() => Err(format!("{name} is no named type")),
            schema => Ok(schema.to_string()),
        });
        let texts = texts.collect::<Result<Vec<_>, _>>()?;
        let (root, mut unordered) =
            Schema::parse_str_with_list(&for_decoding(&source.text)?.to_string(), texts)
                .map_err(|error| error.to_string())?;
        let mut references: Vec<Schema> = Vec::new();
        while let Some(at) = unordered.iter().position(|next| resolve(&references, next).is_ok()) {
            references.push(unordered.remove(at));
        }
        resolve(&references, &root)?;
        Ok(AvroSchema { root, references })
    }

    pub(crate) fn decode(&self, mut payload: &[u8]) -> Result<Vec<u8>, String> {
        // The registry's serializers write a value of this schema without its length.
        if matches!(self.root, Schema::Bytes) {
            return json_of(&BASE64.encode(payload));
        }
        let resolved = resolve(&self.references, &self.root)?;
        let names = resolved.get_names().clone();
        let reader = GenericDatumReader::builder(&self.root).resolved_writer_schemata(resolved);
        let value = reader.build().and_then(|reader| reader.read_value(&mut payload));
        let value = value.map_err(|error| error.to_string())?;
        if !payload.is_empty() {
            return Err(format!("{} bytes are left over", payload.len()));
        }
        json_of(&Typed { value: &value, schema: &self.root, names: &names })
    }
}

/// Removes what decoding does not need, and the parser checks more strictly than a registry does.
fn for_decoding(schema: &str) -> Result<Json, String> {
    let mut schema: Json = serde_json::from_str(schema).map_err(|error| error.to_string())?;
    let mut open = vec![&mut schema];
    while let Some(part) = open.pop() {
        // The decoder would change a UUID to lower case and refuse other text, which writers allow.
        let is_uuid = part["type"] == "string" && part["logicalType"] == "uuid";
        if part["type"] == "error" && part["fields"].is_array() {
            part["type"] = "record".into();
        }
        match part {
            Json::Object(members) => {
                members.retain(|name, value| match name.as_str() {
                    "default" | "doc" => false,
                    "logicalType" => value.is_string() && !is_uuid,
                    _ => true,
                });
                open.extend(members.values_mut());
            }
            Json::Array(items) => open.extend(items),
            _ => {}
        }
    }
    Ok(schema)
}

fn resolve<'a>(references: &'a [Schema], last: &'a Schema) -> Result<ResolvedSchema<'a>, String> {
    let all = references.iter().chain([last]).collect();
    ResolvedSchema::new_with_schemata(all).map_err(|error| error.to_string())
}

impl validator::SchemaNameValidator for AnyName {
    /// Returns where the name begins after its namespace.
    fn validate(&self, full_name: &str) -> AvroResult<usize> {
        Ok(full_name.rfind('.').map_or(0, |dot| dot + 1))
    }
}

impl validator::SchemaNamespaceValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl validator::EnumSymbolNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl validator::RecordFieldNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl<'a> Typed<'a> {
    fn named(&self, name: &Name) -> Option<Typed<'a>> {
        Some(Typed { schema: self.names.get(name)?, ..*self })
    }
}

impl Serialize for Typed<'_> {
    fn serialize<S: Serializer>(&self, json: S) -> Result<S::Ok, S::Error> {
        let typed = |value, schema| Typed { value, schema, names: self.names };
        let unresolved = || S::Error::custom("a type of its schema is not defined");
        match (self.value, self.schema) {
            (_, Schema::Ref { name }) => self.named(name).ok_or_else(unresolved)?.serialize(json),
            (Value::Union(index, value), Schema::Union(union)) => {
                let variant = usize::try_from(*index).ok().and_then(|at| union.variants().get(at));
                typed(value, variant.ok_or_else(unresolved)?).serialize(json)
            }
            (Value::Record(values), Schema::Record(record)) => {
                let fields = values.iter().zip(&record.fields);
                json.collect_map(fields.map(|((name, value), of)| (name, typed(value, &of.schema))))
            }
            (Value::Array(items), Schema::Array(array)) => {
                json.collect_seq(items.iter().map(|item| typed(item, &array.items)))
            }
            (Value::Map(values), Schema::Map(map)) => {
                let entries = values.iter().map(|(name, value)| (name, typed(value, &map.types)));
                BTreeMap::from_iter(entries).serialize(json)
            }
            (Value::Decimal(decimal), Schema::Decimal(schema)) => {
                let scale = i64::try_from(schema.scale).map_err(S::Error::custom)?;
                number(&BigDecimal::new(BigInt::from(decimal.clone()), scale), json)
            }
            (Value::BigDecimal(decimal), _) => number(decimal, json),
            (Value::Bytes(bytes) | Value::Fixed(_, bytes), _) => {
                BASE64.encode(bytes).serialize(json)
            }
            (Value::TimestampMillis(ms), _) => {
                time(DateTime::from_timestamp_millis(*ms), *ms, json)
            }
            (Value::TimestampMicros(us), _) => {
                time(DateTime::from_timestamp_micros(*us), *us, json)
            }
            (Value::TimestampNanos(ns), _) => {
                time(Some(DateTime::from_timestamp_nanos(*ns)), *ns, json)
            }
            (Value::Date(days), _) => time(NaiveDate::from_epoch_days(*days), (*days).into(), json),
            (Value::Float(float), _) => float.serialize(json),
            (Value::Double(double), _) => double.serialize(json),
            (Value::String(text), _) => text.serialize(json),
            (other, _) => {
                let plain = Json::try_from(other.clone());
                plain.map_err(S::Error::custom)?.serialize(json)
            }
        }
    }
}

/// `chrono` debug-prints RFC 3339. A time beyond its range, such as "infinity", stays a number.
fn time<S: Serializer>(time: Option<impl Debug>, stored: i64, json: S) -> Result<S::Ok, S::Error> {
    match time {
        Some(time) => json.collect_str(&format_args!("{time:?}")),
        None => stored.serialize(json),
    }
}

pub(crate) fn number<S: Serializer>(decimal: &BigDecimal, json: S) -> Result<S::Ok, S::Error> {
    if decimal.as_bigint_and_scale().0.bits() > DECIMAL_BITS_MAX {
        return Err(S::Error::custom(format!("a decimal has more than {DECIMAL_BITS_MAX} bits")));
    }
    RawValue::from_string(decimal.to_string()).map_err(S::Error::custom)?.serialize(json)
}
